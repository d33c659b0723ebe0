//! The limits of a container's memory, CPU time and disk space.

use std::fmt;
use std::str::FromStr;

use ha_core::human;
use ha_failover::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::base::error::usage;

/// With less, no system starts. It is usually a number whose unit was forgotten.
const SMALLEST_SIZE: u64 = 4 << 20;
/// The period of `cpu.max`, in microseconds.
pub(crate) const CPU_PERIOD: u64 = 100_000;

/// A size such as `512M` or `1.5G`, in powers of 1024, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeLimit(pub(crate) Option<u64>);

/// A number of CPUs such as `2` or `0.5`, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuLimit(
    /// Microseconds in each [`CPU_PERIOD`].
    pub(crate) Option<u64>,
);

/// The limits to change. The others stay as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Limits {
    /// Memory, including the page cache.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "present"
    )]
    pub memory: Option<SizeLimit>,
    /// CPU time.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "present"
    )]
    pub cpus: Option<CpuLimit>,
    /// The data of the root file system.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "present"
    )]
    pub disk: Option<SizeLimit>,
}

/// A field that is `null` lifts its limit, and one that is absent leaves it.
fn present<'de, T: Deserialize<'de>, D: serde::Deserializer<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

impl Limits {
    /// Whether nothing is to change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn positive(number: &str) -> Option<f64> {
    let is_plain = number
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    number
        .parse()
        .ok()
        .filter(|number| is_plain && *number > 0.0)
}

impl FromStr for SizeLimit {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let text = text.trim().to_ascii_lowercase();
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let shift = match unit {
            "none" if number.is_empty() => return Ok(Self(None)),
            "m" | "mb" | "mib" => Some(20),
            "g" | "gb" | "gib" => Some(30),
            "t" | "tb" | "tib" => Some(40),
            _ => None,
        };
        let bytes = positive(number.trim_end())
            .zip(shift)
            .map(|(number, shift)| (number * (1_u64 << shift) as f64) as u64);
        let bytes = bytes.filter(|bytes| (SMALLEST_SIZE..1 << 60).contains(bytes));
        bytes
            .map(|bytes| Self(Some(bytes)))
            .ok_or_else(|| usage("expected a size of at least 4M, such as 512M or 2G, or `none`"))
    }
}

impl FromStr for CpuLimit {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match positive(text.trim()).filter(|cpus| (0.01..=8192.0).contains(cpus)) {
            Some(cpus) => Ok(Self(Some((cpus * CPU_PERIOD as f64).round() as u64))),
            None if text.trim().eq_ignore_ascii_case("none") => Ok(Self(None)),
            None => Err(usage(
                "expected a number of CPUs of at least 0.01, such as 2 or 0.5, or `none`",
            )),
        }
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |limit: SizeLimit| limit.0.map(human::bytes);
        let cpus = |limit: CpuLimit| {
            limit
                .0
                .map(|quota| (quota as f64 / CPU_PERIOD as f64).to_string())
        };
        let all = [
            ("memory", self.memory.map(size)),
            ("CPUs", self.cpus.map(cpus)),
            ("disk", self.disk.map(size)),
        ];
        let changed = all.into_iter().filter_map(|(what, limit)| {
            Some(format!(
                "{what} {}",
                limit?.as_deref().unwrap_or("unlimited")
            ))
        });
        f.write_str(&Vec::from_iter(changed).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_a_unit_and_may_have_a_fraction() {
        let bytes = |text: &str| text.parse().ok().map(|SizeLimit(bytes)| bytes);
        assert_eq!(
            ["512M", "1.5g", "2 GiB", "none"].map(bytes),
            [Some(512 << 20), Some(3 << 29), Some(2 << 30), None].map(Some)
        );
        for wrong in [
            "",
            "512",
            "0G",
            "-1G",
            "1K",
            "1e3M",
            "1,5G",
            "2none",
            "99999999T",
            "é",
        ] {
            assert_eq!(bytes(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_number_of_cpus_becomes_a_quota_that_the_kernel_accepts() {
        let quota = |text: &str| text.parse().ok().map(|CpuLimit(quota)| quota);
        assert_eq!(
            ["2", "0.01", "none"].map(quota),
            [Some(200_000), Some(1000), None].map(Some)
        );
        assert_eq!(["0", "0.001", "inf", "2%"].map(quota), [None; 4]);
    }
}
