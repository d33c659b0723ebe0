//! The client on the host: commits numbered rows, and remembers which were acknowledged.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tools::workload::record::Record;
use tools::workload::verdict::{History, Report, Verdict};

use crate::elapsed;
use crate::mariadb::Connection;

const WRITER: u32 = 1;
const INTERVAL: Duration = Duration::from_millis(500);
/// Reconnecting gives a second active node the chance to answer.
const ROWS_PER_CONNECTION: usize = 20;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) history: History,
    pub(crate) last_error: Option<String>,
    stop: bool,
}

pub(crate) struct Client {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    writer: JoinHandle<()>,
}

impl Client {
    pub(crate) fn start(address: SocketAddr) -> Self {
        let state = Arc::default();
        let shared = Arc::clone(&state);
        let writer = thread::spawn(move || {
            let mut sent = 0;
            while !lock(&shared).stop {
                let result = write_rows(address, &shared, &mut sent);
                lock(&shared).last_error = result.err().map(|error| format!("{error:#}"));
                thread::sleep(INTERVAL);
            }
        });
        Self {
            address,
            state,
            writer,
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Stops writing, and compares the table with the acknowledgements.
    pub(crate) fn judge(self) -> Result<Verdict> {
        self.state().stop = true;
        self.writer
            .join()
            .map_err(|_| anyhow!("the client panicked"))?;
        let rows = Connection::open(self.address, Duration::from_secs(120))
            .and_then(|mut database| database.column("select line from demo.records"))
            .context("read the rows back")?;
        let stored = BTreeMap::from([(WRITER, rows.concat())]);
        let verdict = Verdict::judge(&lock(&self.state).history, &stored);
        ensure!(verdict.acknowledged > 0, "the client committed no row");
        Ok(verdict)
    }
}

fn write_rows(address: SocketAddr, state: &Mutex<State>, sent: &mut u64) -> Result<()> {
    let mut database = Connection::open(address, Duration::from_secs(5))?;
    let start = database
        .column("select concat(epoch, ' ', node) from demo.starts order by epoch desc limit 1")?;
    let start = String::from_utf8(start.concat())?;
    let (epoch, node) = start
        .trim()
        .split_once(' ')
        .context("demo.starts is empty")?;
    let epoch = epoch.parse()?;
    for _ in 0..ROWS_PER_CONNECTION {
        *sent += 1;
        let (writer, n) = (WRITER, *sent);
        let record = Record {
            n,
            epoch,
            node: node.to_owned(),
        };
        let line = record.to_line(writer);
        let result = database.execute(&format!("insert into demo.records values ({n}, '{line}')"));
        let at = u64::try_from(elapsed().as_micros())?;
        lock(state).history.push(match result {
            Ok(()) => Report::Ok {
                writer,
                n,
                epoch,
                node: record.node,
                at,
            },
            Err(_) => Report::Unknown { writer, n, at },
        });
        result?;
        thread::sleep(INTERVAL);
    }
    Ok(())
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
