//! Shows events on standard error: notices, and a progress bar on a terminal.

use std::io::{IsTerminal, stderr};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ha_backup::{Event, Observer, Transfer};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use node_ops::shown;

const TICK: Duration = Duration::from_millis(100);
/// Until more than a pipe's capacity has been sent, ssh may still be prompting for a password.
const PIPE_CAPACITY: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct Progress {
    /// The thread that draws the bar. It exits when the sender is dropped.
    ticker: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Observer for Progress {
    fn event(&mut self, event: &Event) {
        match event {
            Event::TransferStarted(transfer) if stderr().is_terminal() => {
                self.ticker = start_ticker(transfer.clone())
            }
            Event::TransferEnded => {
                if let Some((stop, thread)) = self.ticker.take() {
                    drop(stop);
                    let _ = thread.join();
                }
            }
            _ => warning(event)
                .iter()
                .for_each(|text| tools::complain(&format!("backup: {text}"))),
        }
    }

    fn wants_estimates(&self) -> bool {
        stderr().is_terminal()
    }
}

pub(crate) fn warning(event: &Event) -> Option<String> {
    match event {
        Event::Thawed { lxcpath, container } => Some(format!(
            "thawed container {} in {}, left frozen by a killed `backup snapshot`",
            shown(container),
            shown(lxcpath)
        )),
        Event::NotFrozen { container, reason } => Some(format!(
            "container {} did not freeze, or not for long enough, so its snapshot was taken while it ran: {}",
            shown(container),
            shown(reason)
        )),
        Event::NotSent {
            container,
            snapshots,
        } => Some(format!(
            "{}: older snapshots with a received UUID are not sent, and stay only in the store: {}",
            shown(container),
            snapshots.join(", ")
        )),
        Event::ParentAssumed { snapshot, parent } => Some(format!(
            "warning: only its UUID shows that {parent} is the parent of {snapshot}. That is expected if {parent} \
                 was sent from a Btrfs target. Otherwise the restored data may lack changes; check it"
        )),
        Event::StagingRemoved(dir) => Some(format!(
            "removed {}, left by an interrupted restore",
            shown(dir)
        )),
        _ => None,
    }
}

fn start_ticker(transfer: Transfer) -> Option<(Sender<()>, JoinHandle<()>)> {
    let (stop, stopped) = channel();
    let thread = thread::Builder::new().spawn(move || {
        let bar = bar(&transfer.name, transfer.total_bytes);
        while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            if transfer.bytes() > PIPE_CAPACITY {
                bar.set_position(transfer.bytes());
            }
        }
    });
    Some((stop, thread.ok()?))
}

fn bar(name: &str, bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:20} {percent:>3} %, {binary_bytes_per_sec}, {eta} left  {wide_msg}",
        ),
        None => (
            ProgressBar::no_length(),
            "{binary_bytes}, {binary_bytes_per_sec}  {wide_msg}",
        ),
    };
    let style = ProgressStyle::with_template(template);
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_message(shown(name).to_string())
        .with_finish(ProgressFinish::AndClear)
}
