//! Programs to run in a node, and their results.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{self, Read};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Result;
use crate::link::Running;
use crate::output::Output;

/// The default time limit of [`Node::run`](crate::Node::run).
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(120);

/// A program to run in a node: arguments, environment, input, deadline.
///
/// ```
/// use std::time::Duration;
/// use uml_lab::Command;
///
/// let command = Command::new("/usr/bin/sha256sum")
///     .arg("-")
///     .env("LC_ALL", "C")
///     .stdin("some bytes")
///     .deadline(Duration::from_secs(10));
/// # drop(command);
/// let same = Command::from(["/usr/bin/sha256sum", "-"]);
/// # drop(same);
/// ```
///
/// If the program has no slash, it is searched in the node's `PATH`. Its
/// environment consists of a few fixed variables (`PATH`, `HOME=/root`,
/// `LANG=C.UTF-8`, `TERM=dumb`, `UML_LAB_NODE` = the node's name) and those
/// added here; its working directory is `/`.
#[derive(Clone, Debug)]
#[must_use = "a command does nothing until a node runs it"]
pub struct Command {
    pub(crate) argv: Vec<OsString>,
    pub(crate) env: Vec<(OsString, OsString)>,
    pub(crate) cwd: OsString,
    pub(crate) stdin: Input,
    pub(crate) deadline: Duration,
}

#[derive(Clone)]
pub(crate) enum Input {
    Null,
    Bytes(Vec<u8>),
    Piped,
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Input::Null => f.write_str("Null"),
            Input::Bytes(bytes) => write!(f, "Bytes({} bytes)", bytes.len()),
            Input::Piped => f.write_str("Piped"),
        }
    }
}

impl Command {
    /// Describes a run of `program` without arguments.
    pub fn new(program: impl AsRef<OsStr>) -> Self {
        Command {
            argv: vec![program.as_ref().to_owned()],
            env: Vec::new(),
            cwd: "/".into(),
            stdin: Input::Null,
            deadline: DEFAULT_DEADLINE,
        }
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.argv.push(arg.as_ref().to_owned());
        self
    }

    /// Adds arguments.
    pub fn args<S: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.argv
            .extend(args.into_iter().map(|arg| arg.as_ref().to_owned()));
        self
    }

    /// Sets a variable of the environment.
    pub fn env(mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        self.env
            .push((name.as_ref().to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Sets the working directory, a path in the node.
    pub fn current_dir(mut self, dir: impl AsRef<OsStr>) -> Self {
        self.cwd = dir.as_ref().to_owned();
        self
    }

    /// Sets the program's standard input. By default it is empty.
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = Input::Bytes(bytes.into());
        self
    }

    /// Lets [`Child::write_stdin`] provide the input while the program runs.
    pub fn stdin_piped(mut self) -> Self {
        self.stdin = Input::Piped;
        self
    }

    /// Sets the time limit of [`Node::run`](crate::Node::run), counted from the
    /// start of the program; then the program's process group is killed.
    /// Default: [`DEFAULT_DEADLINE`].
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Its name in error messages.
    pub(crate) fn name(&self) -> String {
        let words: Vec<_> = self.argv.iter().map(|arg| arg.to_string_lossy()).collect();
        let line = words.join(" ");
        match line.char_indices().nth(200) {
            Some((end, _)) => format!("{} ...", &line[..end]),
            None => line,
        }
    }
}

impl From<&str> for Command {
    fn from(program: &str) -> Self {
        Command::new(program)
    }
}

impl<S: AsRef<OsStr>, const N: usize> From<[S; N]> for Command {
    fn from(argv: [S; N]) -> Self {
        Command::from(argv.as_slice())
    }
}

impl<S: AsRef<OsStr>> From<Vec<S>> for Command {
    fn from(argv: Vec<S>) -> Self {
        Command::from(argv.as_slice())
    }
}

impl<S: AsRef<OsStr>> From<&[S]> for Command {
    fn from(argv: &[S]) -> Self {
        match argv.split_first() {
            Some((program, args)) => Command::new(program).args(args),
            None => Command::new(""),
        }
    }
}

/// A program running in a node.
///
/// When it is dropped, the program continues; its further output is discarded.
#[must_use = "dropping this lets the program run on unobserved"]
#[derive(Debug)]
pub struct Child {
    pub(crate) running: Arc<Running>,
}

impl Child {
    /// Returns the process id in the node. It is also the id of the process
    /// group that the program leads.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.running.pid()
    }

    /// Waits for the end of the program and returns all its output, except for
    /// a stream with a reader: the reader must read that one, or the program
    /// blocks when it writes.
    ///
    /// Does not wait for the output of processes that the program has left
    /// running.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Deadline`](crate::ErrorKind::Deadline) after `deadline`,
    /// counted from this call: then the program's process group was killed, and
    /// [`Error::output`](crate::Error::output) has its output.
    /// [`ErrorKind::NodeDown`](crate::ErrorKind::NodeDown) if the node is lost.
    pub fn wait(&self, deadline: Duration) -> Result<Output> {
        self.running.wait(deadline)
    }

    /// Returns the exit status without waiting, if the program has ended and
    /// its output was read.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NodeDown`](crate::ErrorKind::NodeDown) if the node is lost.
    pub fn try_status(&self) -> Result<Option<ExitStatus>> {
        self.running.try_status()
    }

    /// Sends a signal to the program's process group. It is not an error if it
    /// has ended.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NodeDown`](crate::ErrorKind::NodeDown) if the node is lost.
    pub fn kill(&self, signal: i32) -> Result<()> {
        self.running.kill(signal)
    }

    /// Returns a reader for standard output. While it exists, [`Child::wait`]
    /// does not collect this stream.
    #[must_use]
    pub fn stdout(&self) -> OutputReader {
        OutputReader::new(&self.running, 0)
    }

    /// Returns a reader for standard error. While it exists, [`Child::wait`]
    /// does not collect this stream.
    #[must_use]
    pub fn stderr(&self) -> OutputReader {
        OutputReader::new(&self.running, 1)
    }

    /// Writes to the program's standard input; blocks while the program does
    /// not read. Needs [`Command::stdin_piped`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NodeDown`](crate::ErrorKind::NodeDown) if the node is lost.
    /// It is not an error if the program has closed its input or ended; the
    /// bytes are lost then.
    pub fn write_stdin(&self, bytes: &[u8]) -> Result<()> {
        self.running.write_stdin(bytes)
    }

    /// Ends the program's standard input.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NodeDown`](crate::ErrorKind::NodeDown) if the node is lost.
    pub fn close_stdin(&self) -> Result<()> {
        self.running.close_stdin()
    }
}

/// Reads the output of a running program; ends when the program has ended.
#[derive(Debug)]
pub struct OutputReader {
    running: Arc<Running>,
    index: usize,
}

impl OutputReader {
    fn new(running: &Arc<Running>, index: usize) -> Self {
        running.add_reader(index);
        OutputReader {
            running: Arc::clone(running),
            index,
        }
    }
}

impl Drop for OutputReader {
    fn drop(&mut self) {
        self.running.remove_reader(self.index);
    }
}

impl Read for OutputReader {
    /// Blocks until there is data. If the node is lost, the error has the kind
    /// [`io::ErrorKind::ConnectionAborted`].
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.running.read(self.index, buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_words_converts_to_a_command_with_a_shortened_name() {
        let command = Command::from(["/bin/echo", "a", "b"]);
        assert_eq!(command.argv, ["/bin/echo", "a", "b"]);
        assert_eq!(command.name(), "/bin/echo a b");
        assert_eq!(Command::from("true").argv, ["true"]);
        let long = Command::new("é".repeat(500));
        assert!(long.name().ends_with("é ..."));
    }
}
