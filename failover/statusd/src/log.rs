//! The daemon's log.

use std::io::Write;

/// Prints a line on standard error, which systemd forwards to its journal.
pub(crate) fn log(text: &str) {
    let text = node_ops::shown_lines(text);
    let _ = writeln!(std::io::stderr(), "failover-statusd: {text}");
}
