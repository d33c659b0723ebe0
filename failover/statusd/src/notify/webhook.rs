//! Posts to a URL, with retries and redirects.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bounded_read::Limit;
use ha_core::secret::{Redactor, Secret};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use ureq::http::{Response, Uri};
use ureq::tls::{RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::config::{Format, Target, without_secrets};
use super::error::DeliveryError;
use super::payload::Payload;

/// The step by which the pause between attempts grows.
const BACKOFF: Duration = Duration::from_secs(10);
/// A longer `Retry-After` fails the delivery, because later notifications wait behind it.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);
const MAX_REDIRECTS: usize = 5;
const REPLY: Limit = Limit::new("a webhook's reply", 64 << 10);

pub(super) fn post(target: &Target, payload: &Payload, attempts: u32) -> Result<(), DeliveryError> {
    let agent = agent(target.deadline);
    let mut attempt = 1;
    loop {
        let Err(error) = post_once(&agent, target, payload) else {
            return Ok(());
        };
        let pause = match &error {
            DeliveryError::Transport(_) => BACKOFF * attempt,
            DeliveryError::Rejected {
                status: 408 | 429 | 500..,
                retry_after,
                ..
            } => retry_after.unwrap_or(BACKOFF * attempt),
            _ => return Err(error),
        };
        if attempt >= attempts || pause > MAX_RETRY_AFTER {
            return Err(error);
        }
        thread::sleep(pause);
        attempt += 1;
    }
}

fn agent(deadline: Duration) -> Agent {
    #[allow(
        deprecated,
        reason = "the post-quantum provider takes minutes to build"
    )]
    let provider = rustls::crypto::ring::default_provider();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .root_certs(RootCerts::PlatformVerifier)
        .build();
    Agent::config_builder()
        .timeout_global(Some(deadline))
        .tls_config(tls)
        .http_status_as_error(false)
        // ureq would follow a redirect with a GET, and drop the body.
        .max_redirects(0)
        .build()
        .new_agent()
}

fn post_once(agent: &Agent, target: &Target, payload: &Payload) -> Result<(), DeliveryError> {
    let token = target.token()?;
    let mut url: Uri = target
        .webhook
        .as_deref()
        .unwrap_or_default()
        .parse()
        .map_err(transport)?;
    if target.format == Format::Alertmanager && url.path() == "/" {
        url = resolve(&url, "/api/v2/alerts").unwrap_or(url);
    }
    for _ in 0..=MAX_REDIRECTS {
        let mut request = agent.post(&url);
        for (name, value) in &payload.headers {
            request = request.header(*name, value);
        }
        if let Some(token) = &token {
            request = request.header("authorization", format!("Bearer {}", token.expose()));
        } else if let Some(login) = basic_authentication(&url) {
            request = request.header("authorization", login);
        }
        let response = request.send(&payload.body[..]).map_err(transport)?;
        match (response.status().as_u16(), header(&response, "location")) {
            (200..=299, _) => return Ok(()),
            (301 | 302 | 307 | 308, Some(location)) => {
                url = resolve(&url, location)
                    .ok_or(DeliveryError::Redirect("redirected to another server"))?;
            }
            _ => return Err(rejection(response, &url, token.as_ref())),
        }
    }
    Err(DeliveryError::Redirect("too many redirects"))
}

/// ureq would send the URL's login without decoding it.
fn basic_authentication(url: &Uri) -> Option<String> {
    let (login, _) = url.authority()?.as_str().rsplit_once('@')?;
    let mut decoded: Vec<u8> = percent_encoding::percent_decode_str(login).collect();
    decoded.extend((!login.contains(':')).then_some(b':'));
    Some(format!("Basic {}", BASE64_STANDARD.encode(decoded)))
}

fn transport(error: impl std::error::Error) -> DeliveryError {
    DeliveryError::Transport(without_secrets(&error.to_string()))
}

fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Resolves a `Location` that stays on the server or upgrades to HTTPS. Another server must not get
/// the credentials, and is often a login page that would accept and discard the notification.
fn resolve(from: &Uri, location: &str) -> Option<Uri> {
    let (scheme, authority) = (from.scheme_str()?, from.authority()?.as_str());
    let path = from.path();
    let absolute = match location.as_bytes() {
        [b'/', b'/', ..] => format!("{scheme}:{location}"),
        [b'/', ..] => format!("{scheme}://{authority}{location}"),
        [b'?', ..] => format!("{scheme}://{authority}{path}{location}"),
        _ if location.split(['/', '?']).next()?.ends_with(':') => location.to_owned(),
        _ => {
            let (mut dir, mut rest) = (path.rsplit_once('/')?.0, location.trim_start_matches("./"));
            while let Some(below) = rest.strip_prefix("../") {
                (dir, rest) = (dir.rsplit_once('/').unwrap_or_default().0, below);
            }
            format!("{scheme}://{authority}{dir}/{rest}")
        }
    };
    let to: Uri = absolute.parse().ok()?;
    let default_port = if scheme == "https" { 443 } else { 80 };
    let port = |url: &Uri| url.port_u16().unwrap_or(default_port);
    let allowed = match to.scheme_str()? {
        same if same == scheme => port(&to) == port(from),
        other => other == "https",
    };
    if !allowed || !to.host()?.eq_ignore_ascii_case(from.host()?) {
        return None;
    }
    match authority.rsplit_once('@') {
        Some((login, _)) if !to.authority()?.as_str().contains('@') => absolute
            .replacen("://", &format!("://{login}@"), 1)
            .parse()
            .ok(),
        _ => Some(to),
    }
}

fn rejection(mut response: Response<Body>, url: &Uri, token: Option<&Secret>) -> DeliveryError {
    // Error pages often echo parts of the URL, which may be the only credential.
    let mut redactor = Redactor::default();
    let url = url.to_string();
    let parts = url.split(['/', '?', '&', '=', ':', '@']).skip(1);
    parts
        .filter(|part| part.len() > 3)
        .for_each(|part| redactor.add(&Secret::new(part)));
    token.into_iter().for_each(|token| redactor.add(token));
    let body = bounded_read::read_from(response.body_mut().as_reader(), REPLY).unwrap_or_default();
    let reply = match String::from_utf8_lossy(&body).trim() {
        "" => response
            .status()
            .canonical_reason()
            .unwrap_or("no reason given")
            .to_owned(),
        text => node_ops::shown(&*bounded_read::excerpt(&redactor.redact(text))).to_string(),
    };
    DeliveryError::Rejected {
        status: response.status().as_u16(),
        reply,
        retry_after: header(&response, "retry-after")
            .and_then(|value| retry_after(value, Timestamp::now())),
    }
}

/// Parses seconds or an HTTP date. A date in the past counts as no value.
fn retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    value.parse().map(Duration::from_secs).ok().or_else(|| {
        let date = DateTimeParser::new().parse_timestamp(value).ok()?;
        date.duration_since(now).try_into().ok()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn credentials_in_a_url_are_percent_decoded_for_basic_authentication() {
        let header = |url: &str| basic_authentication(&url.parse().unwrap());
        assert_eq!(
            header("http://u:p%40%2F@a.example").unwrap(),
            "Basic dTpwQC8="
        );
        assert_eq!(header("http://a.example/@topic"), None);
    }

    #[test]
    fn redirect_to_another_host_or_port_or_from_https_to_http_is_refused() {
        for (from, location, expected) in [
            ("http://a.example/x/y", "/z", Some("http://a.example/z")),
            ("http://a.example/x/y", "z", Some("http://a.example/x/z")),
            (
                "http://a.example/x/y",
                "../../z",
                Some("http://a.example/z"),
            ),
            ("http://a.example/x", "?z", Some("http://a.example/x?z")),
            (
                "http://u:p@a.example/x",
                "https://a.example/x",
                Some("https://u:p@a.example/x"),
            ),
            ("https://a.example/x", "http://a.example/x", None),
            ("https://a.example/x", "//b.example/x", None),
            ("http://a.example/x", "http://a.example:81/x", None),
        ] {
            let resolved = resolve(&from.parse().unwrap(), location).map(|url| url.to_string());
            assert_eq!(resolved.as_deref(), expected, "{location}");
        }
    }

    #[test]
    fn retry_after_header_is_parsed_as_seconds_or_as_an_http_date() {
        let seconds = |value| retry_after(value, Timestamp::UNIX_EPOCH).map(|d| d.as_secs());
        assert_eq!(seconds("7"), Some(7));
        assert_eq!(seconds("Thu, 01 Jan 1970 00:01:30 GMT"), Some(90));
        assert_eq!(seconds("soon"), None);
    }
}
