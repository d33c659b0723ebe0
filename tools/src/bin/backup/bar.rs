//! Shows on a terminal how far a stream is.

use std::fs::File;
use std::io::{IsTerminal, Read, stderr};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use btrfs_ops::{Progress, SendOptions, Subvolume};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use node_ops::shown;

const TICK: Duration = Duration::from_millis(100);
/// So much may wait in a pipe that nobody reads.
const PIPE: u64 = 1 << 20;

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

pub(crate) fn reading_file(name: &str, file: File) -> impl Read + use<> {
    bar(name, file.metadata().ok().map(|of| of.len())).wrap_read(file)
}

/// Calls `send` with options that count its bytes. On a terminal the size is estimated first, which reads the metadata.
pub(crate) fn sending<T>(
    name: &str,
    snapshot: &Subvolume,
    options: SendOptions,
    send: impl FnOnce(&SendOptions) -> T,
) -> T {
    if !stderr().is_terminal() {
        return send(&options);
    }
    let size = snapshot.estimate_send(&options).ok();
    let (bar, progress) = (bar(name, size.map(|size| size.stream.0)), Progress::new());
    let options = options.progress(&progress);
    thread::scope(|scope| {
        let (_runs, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                // Before that ssh may ask for a password.
                if progress.bytes() > PIPE {
                    bar.set_position(progress.bytes());
                }
            }
        });
        send(&options)
    })
}
