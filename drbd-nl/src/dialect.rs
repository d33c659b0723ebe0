//! Which DRBD is running: the [`Dialect`] of its interface, the [`Core`] behind
//! that, and its [`Release`].

use std::fmt;

/// Which of DRBD's two interfaces a kernel speaks.
///
/// Distinguished by the version of the generic netlink family: 1 or 2. It
/// determines messages, options and the metadata format. DRBD 9 can serve the
/// 8.4 interface, so choose by [`Core`] where replication behaviour matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Dialect {
    /// DRBD 8.4: every mainline kernel.
    V84,
    /// DRBD 9.
    V9,
}

impl Dialect {
    /// The version that goes into the generic netlink header.
    #[must_use]
    pub fn version(self) -> u8 {
        match self {
            Self::V84 => 1,
            Self::V9 => 2,
        }
    }

    /// The dialect of a family version; `None` for a version that this crate
    /// does not support.
    #[must_use]
    pub fn from_version(version: u32) -> Option<Self> {
        match version {
            1 => Some(Self::V84),
            2 => Some(Self::V9),
            _ => None,
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V84 => "DRBD 8.4",
            Self::V9 => "DRBD 9",
        })
    }
}

/// The implementation that replicates the data, whichever [`Dialect`] it speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Core {
    /// DRBD 8.4.
    V84,
    /// DRBD 9, including builds that advertise version 8.4.11.
    V9,
}

/// A release of DRBD, such as 9.2.18.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Release {
    /// 8 or 9.
    pub major: u16,
    /// The branch.
    pub minor: u16,
    /// The number in the branch.
    pub patch: u16,
}

impl Release {
    /// A release.
    #[must_use]
    pub const fn new(major: u16, minor: u16, patch: u16) -> Self {
        Self {
            major,
            minor,
            patch,
        }
    }

    /// Parses the version string of the module: `8.4.11`, `9.3.0-rc.1`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.trim().splitn(3, '.').map(|part| {
            let digits = part.split(|c: char| !c.is_ascii_digit()).next();
            digits.and_then(|digits| digits.parse().ok())
        });
        Some(Self {
            major: numbers.next()??,
            minor: numbers.next()??,
            patch: numbers.next()??,
        })
    }

    /// The release of the [`Core`], from the first line of `/proc/drbd`.
    #[must_use]
    pub fn from_proc(text: &str) -> Option<Self> {
        let advertised = text.lines().next()?.strip_prefix("version:")?;
        Self::parse(
            advertised
                .split_once(" core:")
                .map_or(advertised, |(_, core)| core),
        )
    }

    /// Whether this release has a feature that was added in the releases
    /// `since`, one for each branch. The entry of its own branch decides; later
    /// branches have everything.
    #[must_use]
    pub fn has(self, since: &[Self]) -> bool {
        let branch = |release: &Self| (release.major, release.minor);
        match since.iter().find(|least| branch(least) == branch(&self)) {
            Some(least) => self >= *least,
            None => since.iter().max().is_none_or(|newest| self > *newest),
        }
    }

    /// `9.1.18 or 9.2.6`.
    pub(crate) fn list(releases: &[Self]) -> String {
        let words: Vec<_> = releases.iter().map(ToString::to_string).collect();
        words.join(" or ")
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn the_core_version_in_proc_drbd_takes_precedence_over_the_emulated_8_4_version() {
        for (text, release) in [
            (
                "version: 8.4.11 (api:1/proto:86-101)\nsrcversion: 0\n",
                "8.4.11",
            ),
            (
                "version: 9.3.5 (api:2/proto:118-125) (compat 8.4)\n",
                "9.3.5",
            ),
            (
                "version: 8.4.11 (api:1/proto:118-125) (compat 8.4) core: 9.3.5\n",
                "9.3.5",
            ),
        ] {
            assert_eq!(Release::from_proc(text).unwrap().to_string(), release);
        }
        assert_eq!(Release::from_proc(""), None);
    }

    #[test]
    fn drbd_versions_are_parsed_and_compared_with_the_minimum_of_their_branch() {
        let parse = |text| Release::parse(text);
        assert_eq!(parse("8.4.11"), Some(Release::new(8, 4, 11)));
        assert_eq!(parse("9.3.0-rc.1\n"), Some(Release::new(9, 3, 0)));
        assert_eq!(parse("9.0.29-1"), Some(Release::new(9, 0, 29)));
        for bad in ["", "9", "9.2", "a.b.c", "9..1"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        let since = [Release::new(9, 0, 29), Release::new(9, 1, 2)];
        for (text, has) in [
            ("9.0.28", false),
            ("9.0.29", true),
            ("9.1.1", false),
            ("9.1.2", true),
            ("9.2.0", true),
        ] {
            assert_eq!(parse(text).unwrap().has(&since), has, "{text}");
        }
        assert!(parse("9.0.0").unwrap().has(&[]));
    }
}
