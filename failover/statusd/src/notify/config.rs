//! `/etc/ha-failover/notify.toml`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use ha_core::secret::{self, Secret};
use ha_failover::placement::parse_duration;
use serde::{Deserialize, Deserializer};
use ureq::http::Uri;

use super::notification::Event;

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    /// How long a state must last before it is reported.
    #[serde(deserialize_with = "duration")]
    pub(crate) after: Duration,
    /// The minimum interval per store, except for critical states and changes of the active node.
    #[serde(deserialize_with = "duration")]
    pub(crate) between: Duration,
    pub(crate) notify: Vec<Target>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            after: Duration::from_secs(5),
            between: Duration::from_secs(60),
            notify: Vec::new(),
        }
    }
}

/// The file is unreadable or invalid. The reason contains no secrets.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub(crate) struct ConfigError {
    path: PathBuf,
    reason: String,
}

impl Config {
    /// The receivers, with names that are unique and hold no secret.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (String, &Target)> {
        (1..)
            .zip(&self.notify)
            .map(|(n, target)| (format!("{n}:{}", target.name()), target))
    }

    /// A missing file counts as empty.
    pub(crate) fn load(path: &Path) -> Result<Self, ConfigError> {
        let fail = |reason| ConfigError {
            path: path.to_owned(),
            reason,
        };
        let text = match bounded_read::read_text(path, Limit::CONFIG) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|e| fail(e.to_string()))?,
        };
        let config: Config = toml::from_str(&text).map_err(|e| {
            fail(without_secrets(&secret::syntax_error(
                &text,
                e.span(),
                e.message(),
            )))
        })?;
        match config.notify.iter().find_map(Target::defect) {
            Some(defect) => Err(fail(defect)),
            None => Ok(config),
        }
    }
}

/// What a webhook expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Format {
    #[default]
    Json,
    Alertmanager,
    Ntfy,
    Slack,
}

/// A receiver of notifications.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Target {
    /// A program and its arguments. It reads the notification from standard input.
    pub(super) run: Option<Vec<String>>,
    /// A URL to post the notification to.
    pub(super) webhook: Option<String>,
    #[serde(default)]
    pub(super) format: Format,
    /// Holds the webhook's bearer token.
    token_file: Option<PathBuf>,
    /// The events to send; all by default.
    events: Option<Vec<Event>>,
    #[serde(default = "default_deadline", deserialize_with = "duration")]
    pub(super) deadline: Duration,
}

impl Target {
    fn defect(&self) -> Option<String> {
        match (self.run.as_deref(), &self.webhook) {
            (Some([]), None) => Some("`run` names no program".into()),
            (Some(_), None) if self.format != Format::Json || self.token_file.is_some() => {
                Some("`format` and `token_file` need a `webhook`".into())
            }
            (Some([program, ..]), None) => (!program.starts_with('/'))
                .then(|| format!("`run` needs the absolute path of {}", self.name())),
            (None, Some(url)) => self.webhook_defect(url).map(str::to_owned),
            _ => Some("each [[notify]] needs either `run` or `webhook`".into()),
        }
    }

    /// An unreadable token is none: it fails this receiver's deliveries, not all monitoring.
    fn webhook_defect(&self, address: &str) -> Option<&'static str> {
        let Some(url) = web_url(address) else {
            return Some(
                "`webhook` must be an http or https URL, with special characters percent-encoded",
            );
        };
        match &self.token_file {
            _ if self.format == Format::Ntfy && url.path() == "/" => {
                Some("an ntfy `webhook` must end with the topic")
            }
            Some(path) if path.is_relative() => Some("`token_file` must be an absolute path"),
            Some(_) if url.authority()?.as_str().contains('@') => {
                Some("use either `token_file` or a login in the `webhook`")
            }
            _ => None,
        }
    }

    /// Reads the token. It is not cached, so that it can be rotated without a restart.
    pub(crate) fn token(&self) -> Result<Option<Secret>, ConfigError> {
        let Some(path) = &self.token_file else {
            return Ok(None);
        };
        let reason = match Secret::read(path) {
            Ok(token) if token.expose().bytes().all(|b| b.is_ascii_graphic()) => {
                return Ok(Some(token));
            }
            Ok(_) => {
                "the file must hold only the token, without spaces or special characters".into()
            }
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                format!("{e}; make the token readable for the group ha-failover")
            }
            Err(e) => format!("cannot read the token: {e}"),
        };
        let path = path.clone();
        Err(ConfigError { path, reason })
    }

    pub(super) fn wants(&self, event: Event) -> bool {
        event == Event::Test
            || self
                .events
                .as_ref()
                .is_none_or(|events| events.contains(&event))
    }

    /// A name for the log, without secrets.
    pub(crate) fn name(&self) -> String {
        let program = self.run.as_ref().and_then(|run| run.first());
        let host = || web_url(self.webhook.as_deref()?)?.host().map(str::to_owned);
        program
            .map(|program| secret::command_line(&[program]))
            .or_else(host)
            .unwrap_or_default()
    }
}

fn web_url(address: &str) -> Option<Uri> {
    let url: Uri = address.parse().ok()?;
    // A `/` in a password would make the user the host, and the password its port.
    let server = url.authority()?.as_str().rsplit('@').next()?;
    let valid_port = url.port().is_some() || url.host()? == server.trim_end_matches(':');
    (valid_port && matches!(url.scheme_str()?, "http" | "https")).then_some(url)
}

/// Removes URLs from a library's or program's message.
pub(super) fn without_secrets(text: &str) -> String {
    let words = text.split_inclusive(char::is_whitespace);
    words
        .map(|word| {
            if word.contains("://") {
                word.replace(word.trim_end(), "(URL)")
            } else {
                word.to_owned()
            }
        })
        .collect()
}

fn default_deadline() -> Duration {
    Duration::from_secs(10)
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)
        .map_err(|_| serde::de::Error::custom("expected a duration in quotes, such as \"30s\""))?;
    parse_duration(&text).map_err(serde::de::Error::custom)
}
