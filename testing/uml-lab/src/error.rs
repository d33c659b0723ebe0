//! The crate's one error type.

use std::fmt;
use std::io;

use crate::output::Output;

/// A `Result` with this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What a caller may branch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// This machine lacks something for a lab: a kernel, a package and the
    /// means to get it, or the permission to confine nodes. Tests are skipped
    /// then.
    Missing,
    /// The description of the lab is invalid: a name, size or address.
    Invalid,
    /// A node did not start.
    Boot,
    /// The node is not running, or was lost meanwhile.
    NodeDown,
    /// It took longer than allowed.
    Deadline,
    /// A program could not be started in a node.
    Spawn,
    /// A program ran and reported failure.
    Failed,
    /// The host refused a necessary operation.
    Host,
}

/// An error: the node, the step, the reason, and the last lines of the node's
/// console.
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct Error(Box<Inner>);

#[derive(Debug, thiserror::Error)]
#[error(
    "{}{step}{}{}{}{}",
    place(node),
    because(detail),
    because(os),
    written(output),
    last_lines(console)
)]
struct Inner {
    kind: ErrorKind,
    node: Option<String>,
    step: String,
    detail: Option<String>,
    /// Part of the message, so it is not a `source`.
    os: Option<io::Error>,
    console: Vec<String>,
    output: Option<Output>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, step: impl Into<String>) -> Self {
        Error(Box::new(Inner {
            kind,
            node: None,
            step: step.into(),
            detail: None,
            os: None,
            console: Vec::new(),
            output: None,
        }))
    }

    pub(crate) fn detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = Some(detail.into());
        self
    }

    pub(crate) fn os(mut self, source: impl Into<io::Error>) -> Self {
        self.0.os = Some(source.into());
        self
    }

    pub(crate) fn node(mut self, name: &str) -> Self {
        self.0.node = Some(name.to_owned());
        self
    }

    pub(crate) fn console(mut self, lines: Vec<String>) -> Self {
        self.0.console = lines;
        self
    }

    pub(crate) fn with_output(mut self, output: Output) -> Self {
        self.0.output = Some(output);
        self
    }

    /// Returns the kind of error, for callers to branch on.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the name of the node, if the error is about one.
    #[must_use]
    pub fn node_name(&self) -> Option<&str> {
        self.0.node.as_deref()
    }

    /// Returns the errno of a failed system call, in the node or on the host.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        self.0.os.as_ref()?.raw_os_error()
    }

    /// Returns the output of a program that failed or was stopped.
    #[must_use]
    pub fn output(&self) -> Option<&Output> {
        self.0.output.as_ref()
    }

    /// Returns the last lines of the node's console.
    #[must_use]
    pub fn console_lines(&self) -> &[String] {
        &self.0.console
    }
}

fn place(node: &Option<String>) -> String {
    let place = |node| format!("node {node}: ");
    node.as_ref().map(place).unwrap_or_default()
}

fn because(cause: &Option<impl fmt::Display>) -> String {
    let because = |cause| format!(": {cause}");
    cause.as_ref().map(because).unwrap_or_default()
}

fn last_lines(console: &[String]) -> String {
    match console {
        [] => String::new(),
        lines => format!("\nlast console lines:\n  {}", lines.join("\n  ")),
    }
}

fn written(output: &Option<Output>) -> String {
    let both = |output: &Output| tail("stdout", &output.stdout) + &tail("stderr", &output.stderr);
    output.as_ref().map(both).unwrap_or_default()
}

/// The end of a program's output; the reason of a failure is rarely at the
/// beginning.
fn tail(name: &str, bytes: &[u8]) -> String {
    const LINES: usize = 60;
    const BYTES: usize = 16 * 1024;
    if bytes.is_empty() {
        return String::new();
    }
    let tail = &bytes[bytes.len().saturating_sub(BYTES)..];
    let text = String::from_utf8_lossy(tail);
    if text
        .chars()
        .filter(|c| c.is_control() && !c.is_whitespace() || *c == '\u{fffd}')
        .count()
        > text.len() / 8
    {
        return format!("\n{name}: {} bytes, not text", bytes.len());
    }
    let lines: Vec<&str> = text.lines().collect();
    let skipped = lines.len().saturating_sub(LINES);
    let mut shown = format!("\n{name}:");
    if skipped > 0 || tail.len() < bytes.len() {
        shown += &format!("\n  (the last lines of {} bytes)", bytes.len());
    }
    for line in &lines[skipped..] {
        shown = shown + "\n  " + line;
    }
    shown
}

// `unwrap()` in a test prints this: the message is more useful than the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.0.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_message_names_the_node_step_cause_and_last_console_lines() {
        let error = Error::new(ErrorKind::Boot, "boot")
            .detail("mount /proc")
            .os(io::Error::from_raw_os_error(16))
            .node("node1")
            .console(vec!["Kernel panic".to_owned()]);
        assert_eq!(
            error.to_string(),
            "node node1: boot: mount /proc: Device or resource busy (os error 16)\n\
             last console lines:\n  Kernel panic"
        );
        assert_eq!(error.kind(), ErrorKind::Boot);
        assert_eq!(error.raw_os_error(), Some(16));
        assert_eq!(error.node_name(), Some("node1"));
        assert!(std::error::Error::source(&error).is_none(), "said twice");
    }

    #[test]
    fn an_error_shows_the_last_lines_of_a_programs_output() {
        use std::os::unix::process::ExitStatusExt;
        let text = |stdout: &[u8], stderr: &[u8]| {
            let output = Output {
                status: std::process::ExitStatus::from_raw(256),
                stdout: stdout.to_vec(),
                stderr: stderr.to_vec(),
            };
            let error = Error::new(ErrorKind::Failed, "run x").with_output(output);
            error.to_string()
        };
        assert_eq!(text(b"", b"no\nway\n"), "run x\nstderr:\n  no\n  way");
        let binary = "run x\nstdout: 4 bytes, not text";
        assert_eq!(text(&[0, 1, 2, 255], b""), binary);
        let many = text("a\n".repeat(61).as_bytes(), b"");
        assert!(many.starts_with("run x\nstdout:\n  (the last lines of 122 bytes)\n  a\n"));
        assert_eq!(many.lines().count(), 63);
    }
}
