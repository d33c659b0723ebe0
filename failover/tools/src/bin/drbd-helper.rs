//! The program that the kernel's DRBD calls for its handlers (`usermode_helper`). The logic is in
//! [`ha_failover::drbd_helper`].
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

use std::ffi::OsStr;
use std::io::Write;
use std::process::ExitCode;

use ha_failover::drbd_helper::{CHECK_MOUNTS, CONFIRM, GATE, SCRUB, THAW};
use node_ops::shown_lines;
use tools::drbd_helper::INSTALLED;
use tools::exit;

const USAGE: &str = "\
drbd-helper: the handler that the DRBD kernel module calls for its events. Do not run it manually.

usage: drbd-helper EVENT OBJECT     OBJECT is a minor (minor-0) or a resource (r0)

Its path is in /sys/module/drbd/parameters/usermode_helper; `failover prepare` and
`failover adopt` set it. It writes each decision to the kernel log (dmesg).

Events and exit status:
  fence-peer              7: a takeover on this node, or Pacemaker, has confirmed fencing; 4: failover-agent
                          or Pacemaker has recorded the peer as outdated; 1: not fenced
  split-brain             0; `failover status` shows it from then on
  before-resync-target    0; 1 if this replica has writes that the peer lacks; or the status of a program that `decides`
  after-resync-target     0; this replica counts as up to date once the peer has confirmed the end of the resync
  out-of-sync             0; an online verify found differences: `failover` refuses a switchover between the replicas
  before-resync-source    0; 1 if this replica may be damaged. A scrub then starts, if it can decide that
  initial-split-brain, local-io-error, pri-lost, pri-lost-after-sb,
  pri-on-incon-degr, unfence-peer, quorum-lost, disconnected, and every other one
                          0: continue

The handlers of drbd.conf run as under drbdadm, and their exit status is passed on. For fence-peer,
see ha-failover-handlers(5).

Additional programs for an event are listed in /etc/ha-failover/handlers.toml, for example:
  [split-brain]
  run = [\"/usr/local/sbin/page\", \"{event} on {object}\"]
";

/// Events by their names in DRBD 8.4 and 9. Others are answered like these: a later DRBD may have more.
const EVENTS: &[&str] = &[
    "fence-peer",
    "split-brain",
    "before-resync-target",
    "after-resync-target",
    "before-resync-source",
    "initial-split-brain",
    "local-io-error",
    "out-of-sync",
    "pri-lost",
    "pri-lost-after-sb",
    "pri-on-incon-degr",
    "unfence-peer",
    "quorum-lost",
    "disconnected",
];

/// Prints the usage if a person called it. Returns the exit status, or `None` for a call by the
/// kernel.
fn usage(event: Option<&OsStr>) -> Option<u8> {
    // The kernel gives it nothing to write to: that it cannot must not end it.
    let complain = |what: &str| {
        let what = shown_lines(what);
        drop(write!(std::io::stderr(), "{what}{USAGE}"));
    };
    let Some(event) = event else {
        complain("");
        return Some(exit::USAGE);
    };
    if event == "--help" || event == "-h" || event == "help" {
        drop(write!(std::io::stdout(), "{USAGE}"));
        return Some(exit::DONE);
    }
    if event == "--version" || event == "-V" {
        let version = env!("CARGO_PKG_VERSION");
        drop(writeln!(std::io::stdout(), "drbd-helper {version}"));
        return Some(exit::DONE);
    }
    let event = event.to_string_lossy();
    if event.starts_with('-') {
        complain(&format!("drbd-helper: there is no option `{event}`\n\n"));
        return Some(exit::USAGE);
    }
    if !EVENTS.contains(&&*event) {
        // Still answered with this status: the kernel takes any other status for a refusal.
        complain(&format!(
            "drbd-helper: `{event}` is an unknown event; exiting with status 0\n\n"
        ));
    }
    None
}

fn main() -> ExitCode {
    let event = std::env::args_os().nth(1);
    let is_internal = event.as_ref().is_some_and(|option| {
        [CHECK_MOUNTS, CONFIRM, GATE, SCRUB, THAW]
            .iter()
            .any(|it| option == it)
    });
    if !is_internal && let Some(status) = usage(event.as_deref()) {
        return ExitCode::from(status);
    }
    ExitCode::from(INSTALLED.run())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_shown_for_options_or_no_arguments_but_not_for_drbd_events() {
        let ask = |event: &str| usage(Some(OsStr::new(event)));
        assert_eq!(usage(None), Some(2));
        assert_eq!(
            (ask("--help"), ask("--version"), ask("--status")),
            (Some(0), Some(0), Some(2))
        );
        for event in EVENTS.iter().chain(&["", "an-event-of-a-later-drbd"]) {
            assert_eq!(ask(event), None, "{event}");
        }
        for event in EVENTS {
            assert!(USAGE.contains(event), "{event}");
        }
        assert!(USAGE.contains(tools::HANDLERS));
    }
}
