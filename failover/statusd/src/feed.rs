//! Reads snapshots from `failover watch --socket`.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use ha_failover::watch::Snapshot;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::documents::{Status, encode};
use crate::notify::counters::DeliveryCounters;

/// Snapshots arrive every second; an older one than this is stale.
const STALE_AFTER: Duration = Duration::from_secs(15);
const SNAPSHOT: Limit = Limit::new("a status snapshot", 256 << 20);

/// The latest data from the feed.
#[derive(Clone, Debug, Default)]
pub(crate) struct FeedState {
    /// The newest snapshot.
    pub(crate) snapshot: Arc<Snapshot>,
    /// The same as JSON, without the facts.
    pub(crate) document: Arc<str>,
    /// How often the state has changed.
    pub(crate) changes: u64,
    /// When the newest snapshot came.
    pub(crate) updated_at: Option<Instant>,
    /// Why the feed is disconnected.
    pub(crate) trouble: Option<String>,
    /// How the notifications about this feed have fared.
    pub(crate) deliveries: Vec<Arc<DeliveryCounters>>,
}

impl FeedState {
    pub(crate) fn update(&mut self, snapshot: Snapshot) {
        let changed = self.updated_at.is_none()
            || !snapshot.same_state(&self.snapshot)
            || self.trouble.is_some();
        self.changes += u64::from(changed);
        self.document = document(snapshot.clone());
        self.snapshot = Arc::new(snapshot);
        self.updated_at = Some(Instant::now());
        self.trouble = None;
    }

    /// The newest document. If it is old, its `trouble` says why.
    pub(crate) fn last_document(&self) -> Arc<str> {
        match self.stale() {
            None => Arc::clone(&self.document),
            Some(_) if self.updated_at.is_none() => "{}".into(),
            why => {
                let mut snapshot = Snapshot::clone(&self.snapshot);
                snapshot.trouble = why;
                document(snapshot)
            }
        }
    }

    /// Why the snapshot is out of date, if it is.
    pub(crate) fn stale(&self) -> Option<String> {
        let Some(updated_at) = self.updated_at else {
            let why = self
                .trouble
                .as_deref()
                .unwrap_or("waiting for `failover watch`");
            return Some(format!("no status yet: {why}"));
        };
        if updated_at.elapsed() > STALE_AFTER {
            let why = self.trouble.as_deref();
            return Some(format!(
                "no update for {}: {}",
                ha_core::human::seconds(updated_at.elapsed().as_secs()),
                why.unwrap_or("`failover watch` does not respond")
            ));
        }
        self.snapshot.trouble.clone()
    }
}

fn document(snapshot: Snapshot) -> Arc<str> {
    encode(&Status::new(snapshot)).into()
}

/// Keeps the state up to date, reconnecting as needed. Never returns.
pub(crate) async fn follow(socket: &Path, feed: &watch::Sender<FeedState>) {
    loop {
        let why = match UnixStream::connect(socket).await {
            Ok(stream) => read(stream, feed).await,
            Err(e) => e.to_string(),
        };
        let why = format!(
            "{}: {why}; is ha-failover-watch.service running?",
            socket.display()
        );
        feed.send_if_modified(|feed| {
            let changed = feed.trouble.as_ref() != Some(&why);
            feed.trouble = Some(why);
            changed
        });
        sleep(Duration::from_secs(1)).await;
    }
}

/// Reads until the stream ends, and returns the reason.
async fn read(stream: UnixStream, feed: &watch::Sender<FeedState>) -> String {
    let mut reader = BufReader::new(stream);
    let mut line = Vec::new();
    loop {
        line.clear();
        let mut bounded = (&mut reader).take(SNAPSHOT.bytes() + 1);
        let read = bounded.read_until(b'\n', &mut line).await;
        match SNAPSHOT.check(line.len() as u64).and(read) {
            Ok(0) => return "closed".into(),
            Ok(_) => match serde_json::from_slice(&line) {
                Ok(snapshot) => feed.send_modify(|feed| feed.update(snapshot)),
                Err(e) => return format!("incompatible data from `failover watch` ({e})"),
            },
            Err(e) => return e.to_string(),
        }
    }
}
