//! The line in a lock file that names its holder: `process PID: COMMAND`.

pub(crate) fn encode(pid: u32, command: &str) -> String {
    format!("process {pid}: {command}\n")
}

/// Returns the process id and the command; `None` until the line is complete.
pub(crate) fn decode(text: &str) -> Option<(&str, &str)> {
    text.strip_suffix('\n')?
        .strip_prefix("process ")?
        .split_once(": ")
}
