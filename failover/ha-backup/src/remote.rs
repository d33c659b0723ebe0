//! Client of the remote protocol: runs `backup list`, `receive` and `prune` through a command
//! such as ssh.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fmt, io};

use btrfs_ops::retention::Schedule;
use btrfs_ops::{SendOptions, Subvolume};
use jiff::SignedDuration;
use node_ops::mask::{self, Redactor};
use node_ops::{shown, transport};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::catalogue::Entry;
use crate::decision::PruneDecision;
use crate::error::{Error, Result, ensure, error};

const STALL_DEADLINE: Duration = Duration::from_secs(15 * 60);
/// The command of `backup` that releases up to 0.2.1 lack.
pub(crate) const SERVE: &str = "serve";
/// The exit status of `backup` for an unknown command.
const USAGE_ERROR: i32 = 2;

#[derive(Deserialize)]
#[serde(untagged)]
enum PruneReply {
    Complete(Vec<PruneDecision>),
    Partial {
        done: Vec<PruneDecision>,
        error: String,
    },
}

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

/// A non-empty command line that runs `backup`, or to which `sh` is appended. Formatting masks arguments that may be secrets.
#[derive(Clone)]
pub(crate) struct Remote {
    argv: Vec<String>,
    pub(crate) stall_deadline: Duration,
}

impl Remote {
    pub(crate) fn new(command: Vec<String>) -> Result<Self> {
        ensure!(
            !command.is_empty(),
            InvalidInput,
            "the remote command is empty"
        );
        Ok(Self {
            argv: command,
            stall_deadline: STALL_DEADLINE,
        })
    }

    /// Turns `ssh HOST backup` and `ssh HOST sh` into `ssh HOST`.
    pub(crate) fn without_program(mut self) -> Self {
        let is_program = |word: &String| {
            ["backup", "sh"]
                .iter()
                .any(|p| Path::new(word).ends_with(p))
        };
        if ssh_destination(&self.argv).is_some_and(|at| at + 1 < self.argv.len()) {
            self.argv.pop_if(|last| is_program(last));
        }
        self
    }

    /// The destination of ssh, or else the masked command.
    pub(crate) fn host(&self) -> String {
        ssh_destination(&self.argv).map_or_else(|| self.to_string(), |at| self.argv[at].clone())
    }

    /// Returns `None` if `dir` does not exist.
    pub(crate) fn list(&self, dir: &Path) -> Result<Option<BTreeMap<String, Vec<Entry>>>> {
        self.query("list", self.command(&["--json", "list"], &[dir.as_ref()]))
    }

    /// Returns the decisions, and the failures that did not stop the run.
    pub(crate) fn prune(
        &self,
        dir: &Path,
        container: &str,
        policy: &Schedule,
        dry_run: bool,
    ) -> Result<(Vec<PruneDecision>, Vec<Error>)> {
        let mut words = vec!["--json", "prune", "--keep-newest"];
        words.extend(dry_run.then_some("--dry-run"));
        words.push("--policy");
        let policy = policy.to_string();
        let command = self.command(&words, &[policy.as_ref(), dir.as_ref(), container.as_ref()]);
        match self.query("prune", command)? {
            Some(PruneReply::Complete(done)) => Ok((done, Vec::new())),
            Some(PruneReply::Partial { done, error }) => {
                Ok((done, vec![error!(Remote, "{}", shown(&error))]))
            }
            None => Err(error!(NoTarget, "{}: no such target", shown(dir))),
        }
    }

    /// Returns `None` if the directory does not exist.
    fn query<T: DeserializeOwned>(&self, verb: &str, mut command: Command) -> Result<Option<T>> {
        let (output, ()) = transport::run(&mut command, self.stall_deadline, |_| ())
            .map_err(|e| self.cannot_run(e))?;
        // A report about damaged entries is valid, although its exit status is 1.
        if matches!(output.status.code(), Some(0 | 1))
            && let Some(reply) = find_reply(&output.stdout)
        {
            return Ok(Some(reply));
        }
        match find_reply::<ErrorReply>(&output.stdout) {
            Some(reply) if reply.absent => Ok(None),
            Some(reply) => Err(self.failed(verb, output.status, reply.error.as_bytes())),
            None if output.status.success() => Err(error!(
                Remote,
                "`{self} {verb}` printed no valid reply; does the command run `backup`?"
            )),
            None => Err(self.failed(verb, output.status, &output.stderr)),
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
        let mut command = self.command(&arguments, &[into.as_ref()]);
        let (output, sent) = transport::run(&mut command, self.stall_deadline, |pipe| {
            pipe.write_all(config)
                .map_err(|e| error!(Remote, "cannot write to `{self} receive`").caused_by(e))
                .and_then(|()| Ok(snapshot.send(options)?.copy_to(pipe)?))
        })
        .map_err(|e| self.cannot_run(e))?;
        // The receiver's error says more than a broken pipe does.
        if !output.status.success() {
            return Err(self.failed("receive", output.status, &output.stderr));
        }
        Ok(sent?.bytes.0)
    }

    /// ssh passes its arguments to a remote shell, so `values` are quoted for it.
    pub(crate) fn command(&self, arguments: &[&str], values: &[&OsStr]) -> Command {
        let program = &self.argv;
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).args(arguments);
        if program.iter().any(|word| Path::new(word).ends_with("ssh")) {
            command.args(values.iter().map(|value| quoted(value)));
        } else {
            command.args(values);
        }
        command
    }

    pub(crate) fn cannot_run(&self, cause: io::Error) -> Error {
        if cause.kind() == io::ErrorKind::TimedOut {
            let deadline =
                SignedDuration::try_from(self.stall_deadline).unwrap_or(SignedDuration::MAX);
            return error!(
                Stalled,
                "`{self}` made no progress for {deadline:#} and was killed"
            );
        }
        error!(Remote, "cannot run `{self}`").caused_by(cause)
    }

    pub(crate) fn failed(&self, verb: &str, status: ExitStatus, message: &[u8]) -> Error {
        if verb == SERVE && status.code() == Some(USAGE_ERROR) {
            return error!(
                RemoteTooOld,
                "`{self}` is release 0.2.1 or older, which cannot serve its backups; upgrade it there"
            );
        }
        let program = &self.argv;
        let runs_shell = verb == "sh";
        // The last word is the remote program, which a shell's error names.
        let host = ssh_destination(program).map(|at| &program[at]);
        let options: Vec<_> = program[..program.len() - usize::from(!runs_shell)]
            .iter()
            .filter(|word| Some(*word) != host)
            .collect();
        let message =
            Redactor::for_command(&options).redact(String::from_utf8_lossy(message).trim());
        let message = bounded_read::excerpt(&message);
        let message = match &*message {
            "" if runs_shell => "no error message; does the command log in to a shell?",
            "" => "no error message; does the command run `backup`?",
            message => message,
        };
        error!(Remote, "`{self} {verb}`: {status}: {message}")
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let masked = match ssh_destination(&self.argv).map(|at| self.argv.split_at(at)) {
            Some((ssh, remote)) => [ssh, remote].map(mask::command_line).join(" "),
            None => mask::command_line(&self.argv),
        };
        write!(f, "{}", shown(&masked))
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{self}`")
    }
}

/// Finds the JSON document among whatever the remote login scripts print. It ends a line, but may
/// follow a banner without a line break, which can contain a few brackets itself.
pub(crate) fn find_reply<T: DeserializeOwned>(stdout: &[u8]) -> Option<T> {
    const MAX_BRACKETS: usize = 32;
    stdout.rsplit(|byte| *byte == b'\n').find_map(|line| {
        let starts = (0..line.len()).filter(|at| matches!(line[*at], b'{' | b'['));
        starts
            .take(MAX_BRACKETS)
            .find_map(|at| serde_json::from_slice(&line[at..]).ok())
    })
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
pub(crate) fn quoted(text: &OsStr) -> OsString {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn ssh_command_without_its_remote_program_keeps_the_host_and_options() {
        for (given, used) in [
            ("ssh nas", "ssh nas"),
            ("ssh -p 22 backup", "ssh -p 22 backup"),
            ("ssh nas backup", "ssh nas"),
            ("ssh nas sudo /usr/sbin/backup", "ssh nas sudo"),
            ("ssh nas sh", "ssh nas"),
        ] {
            let remote = Remote::new(given.split(' ').map(str::to_owned).collect());
            assert_eq!(remote.unwrap().without_program().argv.join(" "), used);
        }
    }
}
