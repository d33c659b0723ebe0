//! How a call of the helper ended, as an outcome or an error.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use crate::call::Call;
use crate::error::{Error, ErrorKind, Result};
use crate::log::LogLine;
use crate::path::{ContainerName, LxcPath};
use crate::runner::{Helper, Next};
use crate::state::{Outcome, State, Unknown};
use crate::wire::{Edit, Event, Failure, Reply, Verb};

pub(crate) const NO_ROOTFS: &str = "its configuration names no root file system, and liblxc would run init on this \
    machine's own (is the file empty or cut off?)";

const BEING_STARTED: &str = "another start of it is in progress";

/// Values for an outcome when the helper only reports "done".
pub(crate) trait Nothing: Sized {
    fn nothing() -> Option<Self> {
        None
    }
}

impl Nothing for () {
    fn nothing() -> Option<Self> {
        Some(())
    }
}

impl Nothing for State {}
impl Nothing for Vec<Vec<u8>> {}

/// How a helper ended.
#[derive(Clone)]
pub(crate) enum Ended {
    Reply(Reply, Vec<LogLine>),
    TimedOut(Vec<LogLine>),
    Died(String, Vec<LogLine>),
}

/// Runs a call without questions from the helper.
pub(crate) fn run(call: &Call<'_>) -> Result<Ended> {
    let mut helper = call.begin(None)?;
    match helper.next(&[]) {
        Ok(next) => Ok(ended(call, helper, next)),
        Err(error) => Err(broken(call, helper, error)),
    }
}

/// Ends a helper after its last event.
pub(crate) fn ended(call: &Call<'_>, helper: Helper, last: Next) -> Ended {
    let ended = match last {
        Next::Event(Event::Done { reply }) => Ended::Reply(reply, helper.finish(true)),
        Next::TimedOut => Ended::TimedOut(helper.finish(false)),
        Next::Died(how) => Ended::Died(how, helper.finish(true)),
        Next::Event(_) | Next::Ready => Ended::Died(
            "it sent an unexpected message".to_owned(),
            helper.finish(false),
        ),
    };
    call.trace(match &ended {
        Ended::Reply(Reply::Failed { failure }, log) => {
            Some(failed(call, failure.clone(), log).kind())
        }
        Ended::Reply(Reply::ExecFailed { .. }, _) => Some(ErrorKind::ExecFailed),
        Ended::Reply(Reply::TimedOut { .. }, _) | Ended::TimedOut(_) => Some(ErrorKind::Timeout),
        Ended::Died(..) => Some(ErrorKind::Helper),
        Ended::Reply(..) => None,
    });
    ended
}

/// The helper's answer does not fit the request.
pub(crate) fn wrong_answer(call: &Call<'_>) -> Error {
    call.error(ErrorKind::Helper, "the helper process gave a wrong answer")
        .os(std::io::ErrorKind::InvalidData.into())
        .with_effect(call.verb.changes())
}

/// The conversation itself failed.
pub(crate) fn broken(call: &Call<'_>, helper: Helper, error: std::io::Error) -> Error {
    let log = helper.finish(false);
    call.trace(Some(ErrorKind::Helper));
    call.error(ErrorKind::Helper, "talking to the helper process failed")
        .with_effect(call.verb.changes())
        .os(error)
        .with_log(log)
}

/// The outcome for a helper that returns no value.
pub(crate) fn outcome<T: Nothing>(call: &Call<'_>, ended: Ended) -> Result<Outcome<T>> {
    let (reply, log) = match ended {
        Ended::Reply(reply, log) => (reply, log),
        Ended::TimedOut(log) => return Ok(unknown(call, None, log)),
        Ended::Died(how, log) => {
            let detail = format!("the helper process ended without an answer ({how})");
            let error = call.error(ErrorKind::Helper, detail).with_log(log);
            return Err(error.with_effect(call.verb.changes()));
        }
    };
    let error = match reply {
        Reply::Done => match T::nothing() {
            Some(nothing) => return Ok(Outcome::Done(nothing)),
            None => wrong_answer(call),
        },
        Reply::TimedOut { state } => return Ok(unknown(call, State::parse(&state), log)),
        Reply::Failed { failure } => failed(call, failure, &log),
        _ => wrong_answer(call),
    };
    Err(error.with_log(log))
}

pub(crate) fn unknown<T>(
    call: &Call<'_>,
    last_state: Option<State>,
    log: Vec<LogLine>,
) -> Outcome<T> {
    Outcome::Unknown(Unknown {
        call: call.name,
        container: call.container.as_str().to_owned(),
        deadline: call.deadline,
        last_state,
        log,
        stdout: Vec::new(),
        stderr: Vec::new(),
        path: call.lxcpath.as_path().to_owned(),
        changes: call.verb.changes(),
    })
}

fn failed(call: &Call<'_>, failure: Failure, log: &[LogLine]) -> Error {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let denied = || {
        let mut causes = log.iter().filter(|line| line.is_cause());
        let words = ["Operation not permitted", "Permission denied"];
        causes.any(|line| words.iter().any(|word| line.message.contains(word)))
    };
    // Another process has just begun to start it; no state shows this yet.
    let taken = || {
        let words = "appears to be already running";
        log.iter().any(|line| line.message.contains(words))
    };
    // liblxc does not tell how far it got. All other failures come before the change.
    let begun = match failure {
        Failure::Call { .. } => !taken(),
        Failure::Hook { .. } | Failure::Internal { .. } => true,
        _ => false,
    };
    let error = match failure {
        Failure::Call { .. } if taken() => call.error(ErrorKind::AlreadyRunning, BEING_STARTED),
        Failure::Library { text: why } => {
            let detail = format!("the helper process cannot load liblxc: {}", text(why));
            call.error(ErrorKind::Unsupported, detail)
        }
        Failure::Edit { index } => {
            let edit = usize::try_from(index)
                .ok()
                .and_then(|index| call.edits.get(index));
            let detail = match edit {
                Some(Edit::Set { key, value }) => format!(
                    "liblxc rejects {} = {}",
                    String::from_utf8_lossy(key),
                    String::from_utf8_lossy(value)
                ),
                Some(Edit::Load { file }) => {
                    format!("liblxc rejects {}", String::from_utf8_lossy(file))
                }
                Some(Edit::Clear { key }) => {
                    format!("liblxc does not clear {}", String::from_utf8_lossy(key))
                }
                None => "liblxc rejects a change".to_owned(),
            };
            call.error(ErrorKind::ConfigRejected, detail)
        }
        Failure::NotDefined => {
            call.error(ErrorKind::NotDefined, "there is no such container any more")
        }
        Failure::Running { state } => call.error(
            ErrorKind::AlreadyRunning,
            format!("its state is {}", text(state)),
        ),
        Failure::NotRunning => call.error(ErrorKind::NotRunning, "it does not run"),
        Failure::HostRootfs { path } if path.is_empty() => {
            call.error(ErrorKind::RootfsMissing, NO_ROOTFS)
        }
        Failure::HostRootfs { path } => {
            let detail = format!("its root file system {} is this machine's own", text(path));
            call.error(ErrorKind::RootfsMissing, detail)
        }
        // For root, a permission error is the consequence of something else.
        Failure::Call { .. } | Failure::NotLoaded
            if !nix::unistd::geteuid().is_root() && denied() =>
        {
            call.error(ErrorKind::NoPermission, "liblxc lacks a permission")
        }
        Failure::NotLoaded => call.error(
            ErrorKind::ConfigRejected,
            "liblxc rejects the configuration",
        ),
        Failure::Call { .. } => call.error(ErrorKind::Refused, "the call failed in liblxc"),
        Failure::File { what, errno } => call
            .error(ErrorKind::Io, text(what))
            .os(std::io::Error::from_raw_os_error(errno)),
        Failure::Hook { script, status } => {
            let output = log.iter().filter(|line| line.place.is_empty());
            let output = Vec::from_iter(output.map(|line| line.message.as_str()));
            let status = std::process::ExitStatus::from_raw(status);
            let detail = format!(
                "the hook {} failed ({status}): {}",
                text(script),
                output.join("\n")
            );
            call.error(ErrorKind::Refused, detail.trim_end_matches([':', ' ']))
        }
        Failure::Internal { text: why } => call.error(
            ErrorKind::Helper,
            format!("the helper process failed: {}", text(why)),
        ),
    };
    error.with_effect(begun && call.verb.changes())
}

/// `lxc_container_new` gave no reason: runs it again in the helper, which has a
/// log.
pub(crate) fn why_not_loaded(
    name: &'static str,
    lxcpath: &LxcPath,
    container: &ContainerName,
) -> Error {
    let deadline = Duration::from_secs(10);
    let call = Call::new(name, lxcpath, container, Verb::Check, deadline);
    match run(&call).and_then(|ended| outcome::<()>(&call, ended)) {
        Err(error) => error,
        Ok(_) => call.error(
            ErrorKind::ConfigRejected,
            "liblxc rejects the configuration",
        ),
    }
}
