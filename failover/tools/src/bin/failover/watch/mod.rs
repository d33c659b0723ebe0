//! `failover watch`: a live view of all stores.

#[cfg(feature = "screen")]
mod screen;
mod share;
#[cfg(all(test, feature = "screen"))]
mod tests;
#[cfg(feature = "screen")]
mod view;

use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use ha_failover::operate::Guard;
use ha_failover::watch::{Snapshot, Update};
use ha_failover::{Error, ErrorKind, Result, exit};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::cli::{Cli, Watch};
use crate::context;
use crate::documents::Document;
use crate::output::Output;

/// How often the keyboard is read, and the minimum time between two updates of
/// the screen.
const TICK: Duration = Duration::from_millis(100);

const RECORDING: Limit = Limit::new("a recording", 256 << 20);

/// How long `--once` waits for the other nodes.
const ONCE_TIMEOUT: Duration = Duration::from_secs(25);

/// Shows the state until the user quits; with `--once` one time, or as lines if
/// there is no terminal.
pub(crate) fn run(cli: &Cli, watch: &Watch) -> Result<u8> {
    let updates = match &watch.replay {
        Some(file) => replay(file, watch.once)?,
        None => {
            let cluster = context::cluster(cli, &Guard::default())?;
            let facts = watch.socket.is_some() || !cli.json;
            ha_failover::watch::watch(cluster, watch.resource.clone(), facts)
        }
    };
    let socket = watch.socket.as_deref().map(context::absolute);
    context::leave_directory();
    let output = Output::new(cli.json);
    if let Some(socket) = &socket {
        return share::share(&updates, socket).map(|()| exit::DONE);
    }
    if watch.once {
        return once(&updates, &output);
    }
    #[cfg(feature = "screen")]
    if !cli.json && std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        return screen::run(cli, watch, updates);
    }
    lines(&updates, &output)
}

fn stalled(since: Duration) -> Error {
    let text = format!("no status from this node for {} s", since.as_secs());
    Error::new(ErrorKind::Observe, text)
        .remedy("a system call is blocked: check the kernel log (dmesg)")
}

/// The snapshots in a file that `watch --json` wrote, one per second; or only
/// the last one.
fn replay(file: &Path, once: bool) -> Result<Receiver<Update>> {
    let fail = |what: String| {
        Error::new(ErrorKind::Usage, format!("{}: {what}", file.display()))
            .remedy("name a file that `failover --json watch` has written")
    };
    let text = bounded_read::read_text(file, RECORDING).map_err(|e| fail(e.to_string()))?;
    let mut snapshots = Vec::new();
    for (n, line) in text.lines().enumerate() {
        let snapshot: Snapshot =
            serde_json::from_str(line).map_err(|e| fail(format!("line {}: {e}", n + 1)))?;
        snapshots.push(snapshot);
    }
    if snapshots.is_empty() {
        return Err(fail("it is empty".into()));
    }
    if once {
        snapshots.drain(..snapshots.len() - 1);
    }
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for snapshot in snapshots {
            let update = Update {
                picture: Ok(snapshot),
                whole: true,
            };
            if sender.send(update).is_err() {
                return;
            }
            thread::sleep(Duration::from_secs(1));
        }
    });
    Ok(receiver)
}

/// The first snapshot with the answers of the other nodes.
fn once(updates: &Receiver<Update>, output: &Output) -> Result<u8> {
    let begun = Instant::now();
    let mut last = None;
    loop {
        match updates.recv_timeout(ONCE_TIMEOUT.saturating_sub(begun.elapsed())) {
            Ok(Update {
                picture: snapshot,
                whole,
            }) => {
                let snapshot = snapshot?;
                if whole {
                    return Ok(print(&snapshot, output));
                }
                last = Some(snapshot);
            }
            Err(_) => {
                return match last {
                    Some(snapshot) => Ok(print(&snapshot, output)),
                    None => Err(stalled(begun.elapsed())),
                };
            }
        }
    }
}

fn print(snapshot: &Snapshot, output: &Output) -> u8 {
    output.json(&Document::Watch(snapshot));
    for store in &snapshot.stores {
        output.say(&store.overview.to_string());
    }
    snapshot.exit()
}

/// Prints each change as a line, for a pipe or a log, as long as somebody reads.
fn lines(updates: &Receiver<Update>, output: &Output) -> Result<u8> {
    let mut printed: Option<Snapshot> = None;
    let mut exit = exit::DONE;
    while !reader_is_gone() {
        let Update {
            picture: snapshot,
            whole,
        } = match updates.recv_timeout(TICK) {
            Ok(update) => update,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        let snapshot = snapshot?;
        exit = snapshot.exit();
        if !whole
            || printed
                .as_ref()
                .is_some_and(|printed| printed.same_state(&snapshot))
        {
            continue;
        }
        output.json(&Document::Watch(&snapshot));
        match &printed {
            None => {
                for store in &snapshot.stores {
                    output.say(&store.overview.summary);
                    for problem in store.overview.problems() {
                        output.say(&format!("  {}", problem.text));
                    }
                }
            }
            Some(printed) => {
                // The list drops its oldest entry.
                let last = printed.events.last();
                let known = last.and_then(|l| snapshot.events.iter().rposition(|e| e == l));
                let new = known.map_or(0, |at| at + 1);
                snapshot.events[new..].iter().for_each(|e| output.say(e));
            }
        }
        printed = Some(snapshot);
    }
    Ok(exit)
}

/// A write would show it too, but the next change may be days away.
fn reader_is_gone() -> bool {
    let out = std::io::stdout();
    // With no event asked for, only an error or a hang-up is reported.
    let mut asked = [PollFd::new(out.as_fd(), PollFlags::empty())];
    poll(&mut asked, PollTimeout::ZERO) == Ok(1)
}
