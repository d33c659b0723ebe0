//! `[resource.hooks]`.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::base::duration;
use crate::secret::{self, Secret};

/// Commands that run when a node becomes active or ceases to be, such as to move a routed address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Hooks {
    /// Runs once the store is mounted, before the containers start.
    pub activate: Option<HookCommand>,
    /// Runs after the containers have stopped.
    pub deactivate: Option<HookCommand>,
    /// The time limit of each hook, including its retries.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "positive")]
    pub deadline: Duration,
}

impl Default for Hooks {
    fn default() -> Self {
        Hooks {
            activate: None,
            deactivate: None,
            deadline: Duration::from_secs(30),
        }
    }
}

impl Hooks {
    /// The configured commands, with their keys.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, &HookCommand)> {
        [
            ("activate", &self.activate),
            ("deactivate", &self.deactivate),
        ]
        .into_iter()
        .filter_map(|(key, command)| Some((key, command.as_ref()?)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands().next().is_none()
    }

    /// The deadline of a step, which must leave time to kill the hook.
    pub(crate) fn step_deadline(&self) -> Duration {
        self.deadline.saturating_add(Duration::from_secs(10))
    }
}

/// A program and its arguments, which may contain secrets and are masked when serialized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookCommand(Vec<Secret>);

impl HookCommand {
    pub(super) fn unchecked(argv: &[impl AsRef<str>]) -> Self {
        Self(argv.iter().map(|word| Secret::new(word.as_ref())).collect())
    }

    /// The absolute path of the program.
    #[must_use]
    pub fn program(&self) -> &str {
        self.0.first().map_or("", Secret::expose)
    }

    /// The program and its arguments, unmasked.
    #[must_use]
    pub fn expose(&self) -> Vec<&str> {
        self.0.iter().map(Secret::expose).collect()
    }
}

impl Serialize for HookCommand {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(secret::masked_arguments(&self.expose()))
    }
}

impl<'de> Deserialize<'de> for HookCommand {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let argv = Vec::<String>::deserialize(from)?;
        if argv
            .first()
            .is_none_or(|program| !program.starts_with('/') || program.contains(' '))
        {
            return Err(de::Error::custom(
                "a hook is the absolute path of a program, followed by one string for each argument",
            ));
        }
        Ok(HookCommand(argv.into_iter().map(Secret::new).collect()))
    }
}

fn positive<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    match duration::deserialize(from)? {
        Duration::ZERO => Err(de::Error::custom("the deadline of a hook cannot be zero")),
        deadline => Ok(deadline),
    }
}
