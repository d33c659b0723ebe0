//! Client of the remote protocol: runs `backup --json list` and `backup receive` through a command
//! such as ssh.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::{fmt, io, thread};

use btrfs_ops::{SendOptions, Subvolume};
use ha_failover::secret::{self, Redactor};
use node_ops::shown;
use serde::{Deserialize, Serialize};

use crate::catalogue::Entry;
use crate::error::{Error, Result, ensure, error};

/// The command failed and did nothing.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(crate) struct ErrorReply {
    /// The error message.
    pub(crate) error: String,
    /// The repository directory does not exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) absent: bool,
}

/// A non-empty command line that runs `backup`. Formatting masks arguments that may be secrets.
#[derive(Clone)]
pub(crate) struct Remote(Vec<String>);

impl Remote {
    pub(crate) fn new(command: Vec<String>) -> Result<Self> {
        ensure!(
            !command.is_empty(),
            InvalidInput,
            "the remote command is empty"
        );
        Ok(Self(command))
    }

    /// Returns `None` if `dir` does not exist.
    pub(crate) fn list(&self, dir: &Path, container: &str) -> Result<Option<Vec<Entry>>> {
        let output = self
            .command(&["--json", "list"], dir)
            .stdin(Stdio::null())
            .output()
            .map_err(|e| self.cannot_run(e))?;
        // A listing with damaged entries is valid, although its exit status is not 0.
        let invalid = match serde_json::from_slice::<BTreeMap<String, Vec<Entry>>>(&output.stdout) {
            Ok(mut all) => return Ok(Some(all.remove(container).unwrap_or_default())),
            Err(error) => error,
        };
        match serde_json::from_slice::<ErrorReply>(&output.stdout) {
            Ok(reply) if reply.absent => Ok(None),
            Ok(reply) => Err(self.failed("list", output.status, reply.error.as_bytes())),
            Err(_) if output.status.success() => Err(error!(
                Remote,
                "`{self} list` did not print a backup listing"
            )
            .caused_by(invalid)),
            Err(_) => Err(self.failed("list", output.status, &output.stderr)),
        }
    }

    /// Pipes `config`, then the send stream, to the receiver. Returns the size of the stream.
    pub(crate) fn send(
        &self,
        into: &Path,
        name: &str,
        config: &[u8],
        snapshot: &Subvolume,
        options: &SendOptions,
    ) -> Result<u64> {
        let length = config.len().to_string();
        let arguments = [
            "receive",
            "--config-bytes",
            &length,
            "--name",
            name,
            "--into",
        ];
        let mut child = self
            .command(&arguments, into)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|e| self.cannot_run(e))?;
        let mut pipe = child.stdin.take().expect("stdin is piped");
        // Drains stderr meanwhile, so that a verbose command cannot block.
        let waiter = thread::Builder::new()
            .spawn(|| child.wait_with_output())
            .map_err(|e| self.cannot_run(e))?;
        let sent = pipe
            .write_all(config)
            .map_err(|e| error!(Remote, "cannot write to `{self} receive`").caused_by(e))
            .and_then(|()| Ok(snapshot.send(options)?.copy_to(&mut pipe)?));
        drop(pipe);
        let output = waiter
            .join()
            .expect("waiting does not panic")
            .map_err(|e| self.cannot_run(e))?;
        // The receiver's error says more than a broken pipe does.
        if !output.status.success() {
            return Err(self.failed("receive", output.status, &output.stderr));
        }
        Ok(sent?.bytes.0)
    }

    /// ssh passes its arguments to a remote shell, so `dir` is quoted for it.
    fn command(&self, arguments: &[&str], dir: &Path) -> Command {
        let program = &self.0;
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).args(arguments);
        if Path::new(&program[0]).file_name() == Some(OsStr::new("ssh")) {
            command.arg(quoted(dir.as_os_str()));
        } else {
            command.arg(dir);
        }
        command
    }

    fn cannot_run(&self, cause: io::Error) -> Error {
        error!(Remote, "cannot run `{self}`").caused_by(cause)
    }

    fn failed(&self, verb: &str, status: ExitStatus, message: &[u8]) -> Error {
        let program = &self.0;
        // The last word is the remote program, which a shell's error names.
        let host = ssh_destination(program).map(|at| &program[at]);
        let options: Vec<_> = program[..program.len() - 1]
            .iter()
            .filter(|word| Some(*word) != host)
            .collect();
        let message =
            Redactor::for_command(&options).redact(String::from_utf8_lossy(message).trim());
        let message = if message.is_empty() {
            "no error message; does the command run `backup`?"
        } else {
            &message
        };
        error!(Remote, "`{self} {verb}`: {status}: {message}")
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let masked = match ssh_destination(&self.0).map(|at| self.0.split_at(at)) {
            Some((ssh, remote)) => [ssh, remote].map(secret::command_line).join(" "),
            None => secret::command_line(&self.0),
        };
        write!(f, "{}", shown(&masked))
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{self}`")
    }
}

/// The position of the destination in `ssh [OPTION...] HOST ...`, which is no secret.
fn ssh_destination(program: &[String]) -> Option<usize> {
    const TAKE_A_VALUE: &str = "BbcDEeFIiJLlmOoPpQRSWw";
    let mut words = program.iter().enumerate();
    words
        .next()
        .filter(|(_, first)| Path::new(first).ends_with("ssh"))?;
    loop {
        let (at, word) = words.next()?;
        if !word.starts_with('-') {
            return Some(at);
        }
        if word.find(|letter| TAKE_A_VALUE.contains(letter)) == Some(word.len() - 1) {
            words.next();
        }
    }
}

/// Quoted as one word for a shell.
fn quoted(text: &OsStr) -> OsString {
    let mut word = b"'".to_vec();
    for &byte in text.as_bytes() {
        match byte {
            b'\'' => word.extend(b"'\\''"),
            byte => word.push(byte),
        }
    }
    word.push(b'\'');
    OsString::from_vec(word)
}
