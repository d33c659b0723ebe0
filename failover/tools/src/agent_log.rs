//! Writes the agent's log to standard error, on a thread, so that a hung journal cannot stall it.

use std::fmt;
use std::sync::mpsc::{self, Sender, SyncSender};
use std::time::Duration;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::prelude::*;

/// Further lines are dropped while standard error is blocked.
const BACKLOG: usize = 4096;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

enum Entry {
    Line(String),
    Flush(Sender<()>),
}

/// Runs the agent with its log, up to the level in `FAILOVER_LOG`.
///
/// # Errors
///
/// Those of [`ha_agent::run`].
pub fn run(
    cluster: &ha_failover::Cluster,
    stop: std::os::unix::net::UnixStream,
) -> ha_agent::Result<()> {
    let (entries, backlog) = mpsc::sync_channel(BACKLOG);
    // The agent locks this stack into memory.
    let thread = std::thread::Builder::new()
        .name("ha-log".into())
        .stack_size(128 << 10);
    let _ = thread.spawn(move || {
        for entry in backlog {
            match entry {
                Entry::Line(line) => crate::complain(&line),
                Entry::Flush(done) => drop(done),
            }
        }
    });
    let level = std::env::var("FAILOVER_LOG")
        .ok()
        .and_then(|level| level.parse().ok());
    let journal = crate::journal::FAILOVER.journal();
    let lines = Lines {
        entries: entries.clone(),
        level: level.unwrap_or(Level::INFO),
        priorities: journal.is_some(),
    };
    let _ = tracing_subscriber::registry()
        .with(journal)
        .with(lines)
        .try_init();
    let result = ha_agent::run(cluster, stop);
    let (done, flushed) = mpsc::channel();
    let _ = entries.try_send(Entry::Flush(done));
    let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
    result
}

struct Lines {
    entries: SyncSender<Entry>,
    level: Level,
    /// Lines begin with their syslog priority, which systemd removes.
    priorities: bool,
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level > self.level || !crate::journal::is_agent_log(event) {
            return;
        }
        let priority = match level {
            _ if !self.priorities => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        let mut text = Text::default();
        event.record(&mut text);
        let _ = self.entries.try_send(Entry::Line(format!(
            "{priority}{}",
            node_ops::shown_lines(&text.0)
        )));
    }
}

/// `RESOURCE: MESSAGE`.
#[derive(Default)]
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "resource" => self.0.insert_str(0, &format!("{value:?}: ")),
            "message" => self.0.push_str(&format!("{value:?}")),
            _ => {}
        }
    }
}
