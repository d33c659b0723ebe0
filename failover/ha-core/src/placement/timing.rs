//! Named sets of timeouts that fit each other.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// `timing`: defaults for DRBD's pings, the lease and the grace time. The watchdog's timeout
/// follows from them. Values in drbd.conf or in the placement take precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Timing {
    /// DRBD's defaults, as without a profile: detection within 20.5 s.
    Relaxed,
    /// Detection within 6.5 s.
    Balanced,
    /// Detection within 2.5 s, for a dedicated replication link.
    Fast,
}

impl Timing {
    /// All profiles, slowest first.
    pub const ALL: [Timing; 3] = [Timing::Relaxed, Timing::Balanced, Timing::Fast];

    /// The name in the placement file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Timing::Relaxed => "relaxed",
            Timing::Balanced => "balanced",
            Timing::Fast => "fast",
        }
    }

    /// DRBD's `ping-int`, in seconds.
    #[must_use]
    pub fn ping_int(self) -> u32 {
        match self {
            Timing::Relaxed => 10,
            Timing::Balanced => 3,
            Timing::Fast => 1,
        }
    }

    /// DRBD's `ping-timeout`, in tenths of a second. It allows for one TCP retransmission.
    #[must_use]
    pub fn ping_timeout(self) -> u32 {
        5
    }

    /// The default of `lease`.
    #[must_use]
    pub fn lease(self) -> Duration {
        Duration::from_secs(match self {
            Timing::Relaxed => 30,
            Timing::Balanced => 20,
            Timing::Fast => 16,
        })
    }

    /// The default of `grace`.
    #[must_use]
    pub fn grace(self) -> Duration {
        match self {
            Timing::Relaxed | Timing::Balanced => Duration::from_secs(1),
            Timing::Fast => Duration::ZERO,
        }
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Timing {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|t| t.as_str() == text);
        found.ok_or_else(|| {
            let names = Self::ALL.map(Self::as_str).join(", ");
            format!("`{text}` is not a timing profile; choose one of {names}")
        })
    }
}
