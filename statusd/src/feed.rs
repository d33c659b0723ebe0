//! Reads what `failover watch --socket` tells.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_failover::watch::{Picture, Store};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::sleep;

/// The version of the document that `/api/v1/status` gives. It changes when a field goes or gets another meaning.
const SCHEMA: u32 = 1;
/// Pictures come each second; without one for so long nothing is known any more.
const SILENT: Duration = Duration::from_secs(15);
/// A longer line is not one of `failover`.
const LONGEST: u64 = 256 << 20;

/// What is known now.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    /// The newest picture.
    pub(crate) picture: Arc<Picture>,
    /// The same as JSON, without the facts.
    pub(crate) document: Arc<str>,
    /// How often it has told something new.
    pub(crate) changes: u64,
    /// When the newest picture came.
    pub(crate) heard: Option<Instant>,
    /// Why there is none at the moment.
    pub(crate) trouble: Option<String>,
}

impl Known {
    pub(crate) fn hear(&mut self, picture: Picture) {
        let news = self.heard.is_none() || !picture.tells(&self.picture) || self.trouble.is_some();
        self.changes += u64::from(news);
        self.document = document(picture.clone());
        self.picture = Arc::new(picture);
        self.heard = Some(Instant::now());
        self.trouble = None;
    }

    /// The newest document. If it is old, its `trouble` says why.
    pub(crate) fn last_document(&self) -> Arc<str> {
        match self.stale() {
            None => Arc::clone(&self.document),
            Some(_) if self.heard.is_none() => "{}".into(),
            why => {
                let mut picture = Picture::clone(&self.picture);
                picture.trouble = why;
                document(picture)
            }
        }
    }

    /// Why the picture does not show how things are now.
    pub(crate) fn stale(&self) -> Option<String> {
        let Some(heard) = self.heard else {
            let why = self.trouble.as_deref().unwrap_or("it has not answered yet");
            return Some(format!("nothing is known yet: {why}"));
        };
        if heard.elapsed() > SILENT {
            let why = self.trouble.as_deref();
            return Some(format!(
                "no news for {} s: {}",
                heard.elapsed().as_secs(),
                why.unwrap_or("`failover watch` does not answer")
            ));
        }
        self.picture.trouble.clone()
    }
}

fn document(mut picture: Picture) -> Arc<str> {
    picture.stores.iter_mut().for_each(Store::drop_facts);
    let mut value = json!(picture);
    value["schema"] = json!(SCHEMA);
    value.to_string().into()
}

/// Keeps what is known up to date, for ever.
pub(crate) async fn follow(socket: &Path, known: &watch::Sender<Known>) {
    loop {
        let why = match UnixStream::connect(socket).await {
            Ok(stream) => read(stream, known).await,
            Err(e) => e.to_string(),
        };
        let why = format!(
            "{}: {why}; does ha-failover-watch.service run?",
            socket.display()
        );
        known.send_if_modified(|known| {
            let news = known.trouble.as_ref() != Some(&why);
            known.trouble = Some(why);
            news
        });
        sleep(Duration::from_secs(1)).await;
    }
}

/// Reads until it ends; says why it did.
async fn read(stream: UnixStream, known: &watch::Sender<Known>) -> String {
    let mut reader = BufReader::new(stream);
    let mut line = Vec::new();
    loop {
        line.clear();
        let mut bounded = (&mut reader).take(LONGEST);
        match bounded.read_until(b'\n', &mut line).await {
            Ok(0) => return "closed".into(),
            Ok(_) => match serde_json::from_slice(&line) {
                Ok(picture) => known.send_modify(|known| known.hear(picture)),
                Err(e) => return format!("another version of `failover` writes there ({e})"),
            },
            Err(e) => return e.to_string(),
        }
    }
}
