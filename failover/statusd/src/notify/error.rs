//! Why a notification did not arrive.

use std::process::ExitStatus;
use std::time::Duration;

use ha_core::human;

use super::config::ConfigError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DeliveryError {
    #[error("cannot encode it: {0}")]
    Encode(#[from] serde_json::Error),
    #[error("{0}")]
    Transport(String),
    #[error("{status}: {output}")]
    Failed { status: ExitStatus, output: String },
    #[error("killed after {}: {output}", human::duration(*.deadline))]
    TimedOut { deadline: Duration, output: String },
    #[error("HTTP status {status}: {reply}")]
    Rejected {
        status: u16,
        reply: String,
        retry_after: Option<Duration>,
    },
    #[error("{0}; set `webhook` to the final URL")]
    Redirect(&'static str),
    #[error(transparent)]
    Token(#[from] ConfigError),
    #[error("too many notifications are waiting")]
    QueueFull,
}
