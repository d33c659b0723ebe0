//! The command line of `verify` and `scrub`.

use std::time::Duration;

use clap::{Args, Subcommand};
use ha_failover::placement::parse_duration;

const EXIT: &str = "\
Exit status: 0 if nothing was found or due, 10 for differences or damage, 3 if refused, 4 if
cancelled. A switchover cancels the check, and the next run resumes it.";

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Compare the replicas online, and name the files that differ. Resyncs the standby if all differing blocks are
    /// unused or intact on the active node.
    #[command(after_help = EXIT)]
    Verify {
        #[command(flatten)]
        check: Check,
        /// Dangerous: instead, overwrite the peers' differing blocks, even with damaged ones. State who decided this,
        /// and why.
        #[arg(long, value_name = "TEXT", requires = "resource", conflicts_with_all = ["last", "cancel", "if_older"])]
        overwrite_peers: Option<String>,
    },
    /// Check the active replica against its Btrfs checksums, and name the damaged files.
    #[command(after_help = EXIT)]
    Scrub {
        #[command(flatten)]
        check: Check,
        /// Rewrite damaged blocks of which Btrfs has a second copy, usually only metadata.
        #[arg(long, conflicts_with_all = ["last", "cancel"])]
        repair: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Check {
    /// The resource [default: all that are active on this node].
    pub(crate) resource: Option<String>,
    /// The highest average rate per second, such as 500K, 50M or 1G; 0 for no limit.
    #[arg(long, default_value = "50M", value_parser = rate)]
    pub(crate) rate: u64,
    /// For timers: skip stores that are not active here, or were checked within this time.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) if_older: Option<Duration>,
    /// Only show the last result.
    #[arg(long, conflicts_with_all = ["if_older", "cancel"])]
    pub(crate) last: bool,
    /// Cancel the running verify or scrub.
    #[arg(long, conflicts_with = "if_older")]
    pub(crate) cancel: bool,
}

impl CheckCommand {
    pub(crate) fn options(&self) -> &Check {
        let (CheckCommand::Verify { check, .. } | CheckCommand::Scrub { check, .. }) = self;
        check
    }
}

fn rate(text: &str) -> Result<u64, &'static str> {
    const HINT: &str = "write a whole number with K, M or G, such as 50M, or 0 for no limit";
    let size = text.trim_end_matches("/s");
    let unit = size.trim_start_matches(|c: char| c.is_ascii_digit());
    match (
        parse_size::Config::new().with_binary().parse_size(size),
        unit,
    ) {
        (Ok(rate @ 0), "")
        | (Ok(rate), "k" | "K" | "KiB" | "m" | "M" | "MiB" | "g" | "G" | "GiB") => Ok(rate),
        _ => Err(HINT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nonzero_rate_without_a_unit_or_a_malformed_rate_is_refused() {
        assert_eq!(
            ["0", "2k", "50MiB/s"].map(rate),
            [Ok(0), Ok(2048), Ok(50 << 20)]
        );
        for text in ["", "50", "M", "-1M", "1.5G", "5Mbit", "５M", "99999999999G"] {
            assert!(rate(text).is_err(), "{text}");
        }
    }
}
