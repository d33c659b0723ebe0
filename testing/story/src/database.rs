//! The database of the full story: the same service as the workload, but with SQLite in WAL mode
//! with `synchronous=FULL`, so that an answered record is a committed transaction.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{SigSet, Signal};
use rusqlite::{Connection, OpenFlags, params};

use tools::workload::newest::{self, Newest};
use tools::workload::record::Record;

/// How long a connection waits for the transaction of another one.
const BUSY: Duration = Duration::from_secs(30);

struct Server {
    /// One for all writers. While writes are held these come again and again, and would keep each other busy afterwards.
    database: Mutex<Connection>,
    newest: Newest,
    epoch: u64,
    node: String,
}

impl Server {
    fn new(path: &Path, epoch: u64, node: String) -> Result<Self> {
        let database = open(path)?;
        database.execute_batch(
            "CREATE TABLE IF NOT EXISTS record (
                 writer INTEGER NOT NULL, n INTEGER NOT NULL, epoch INTEGER NOT NULL, node TEXT NOT NULL,
                 PRIMARY KEY (writer, n))",
        )?;
        Ok(Server {
            database: Mutex::new(database),
            newest: Newest::default(),
            epoch,
            node,
        })
    }

    fn database(&self) -> MutexGuard<'_, Connection> {
        self.database.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs as the init of a container: answers `HELLO <writer>` and `PUT <n>` like the workload, and
/// ends after SIGTERM or SIGPWR.
pub fn serve(path: &Path, port: u16) -> Result<()> {
    // Blocked in every thread, so that the wait below receives them; process 1 would otherwise
    // ignore them.
    let mut stop = SigSet::empty();
    stop.add(Signal::SIGTERM);
    stop.add(Signal::SIGPWR);
    stop.thread_block().context("blocking the stop signals")?;

    let variable = |name: &str| std::env::var(name).with_context(|| name.to_owned());
    let epoch = variable("FAILOVER_EPOCH")?.parse();
    let epoch = epoch.context("FAILOVER_EPOCH")?;
    let server = Server::new(path, epoch, variable("FAILOVER_NODE")?)?;
    let listener = TcpListener::bind(("0.0.0.0", port)).context("listening")?;
    thread::spawn(move || accept(&listener, &server));
    let health = TcpListener::bind("0.0.0.0:80").context("listening for health checks")?;
    thread::spawn(move || {
        health
            .incoming()
            .flatten()
            .for_each(|stream| report_health(&stream))
    });
    stop.wait().context("waiting for a stop signal")?;
    Ok(())
}

fn report_health(mut stream: &TcpStream) {
    // A client that has given up needs no answer.
    let _ = stream.set_read_timeout(Some(Duration::from_secs(2)));
    if BufReader::new(stream)
        .lines()
        .map_while(Result::ok)
        .any(|line| line.is_empty())
    {
        let _ = stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n");
    }
}

fn accept(listener: &TcpListener, server: &Server) {
    newest::accept(listener, |stream, connection| {
        if let Err(error) = answer(server, stream, connection) {
            eprintln!("database: {error:#}");
        }
    });
}

fn open(path: &Path) -> Result<Connection> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    }
    let database = Connection::open(path).with_context(|| path.display().to_string())?;
    database.busy_timeout(BUSY)?;
    let mode: String = database.query_row("PRAGMA journal_mode=WAL", [], |row| row.get(0))?;
    ensure!(mode == "wal", "{}: journal mode {mode}", path.display());
    database.execute_batch("PRAGMA synchronous=FULL")?;
    Ok(database)
}

fn answer(server: &Server, stream: TcpStream, connection: u64) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut to = stream.try_clone()?;
    let mut lines = BufReader::new(stream).lines();
    let Some(hello) = lines.next().transpose()? else {
        return Ok(());
    };
    let Some(writer) = hello
        .strip_prefix("HELLO ")
        .and_then(|number| number.parse::<u32>().ok())
    else {
        bail!("unexpected request {hello:?}");
    };
    server.newest.greets(writer, connection);
    for line in lines {
        let line = line?;
        let Some(n) = line
            .strip_prefix("PUT ")
            .and_then(|n| n.parse::<i64>().ok())
        else {
            bail!("unexpected request {line:?}");
        };
        let database = server.database();
        if server.newest.has_left(writer, connection) {
            break;
        }
        database.execute(
            "INSERT INTO record VALUES (?1, ?2, ?3, ?4)",
            params![writer, n, i64::try_from(server.epoch)?, server.node],
        )?;
        drop(database);
        to.write_all(format!("ACK {n} {} {}\n", server.epoch, server.node).as_bytes())?;
    }
    Ok(())
}

/// Checks the database at `path`, and returns the lines of each writer in the workload's format.
/// The database may be in use.
pub fn read(path: &Path) -> Result<BTreeMap<u32, Vec<u8>>> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let database =
        Connection::open_with_flags(path, flags).with_context(|| path.display().to_string())?;
    database.busy_timeout(BUSY)?;
    let found: Vec<String> = database
        .prepare("PRAGMA integrity_check")?
        .query_map([], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;
    ensure!(
        found == ["ok"],
        "{}: integrity_check: {}",
        path.display(),
        found.join("; ")
    );
    let mut files = BTreeMap::<u32, Vec<u8>>::new();
    let mut rows =
        database.prepare("SELECT writer, n, epoch, node FROM record ORDER BY writer, n")?;
    let mut rows = rows.query([])?;
    while let Some(row) = rows.next()? {
        let writer = row.get(0)?;
        let (n, epoch): (i64, i64) = (row.get(1)?, row.get(2)?);
        let record = Record {
            n: u64::try_from(n)?,
            epoch: u64::try_from(epoch)?,
            node: row.get(3)?,
        };
        files
            .entry(writer)
            .or_default()
            .extend(record.to_line(writer).as_bytes());
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use nix::sys::signal::kill;
    use nix::unistd::Pid;

    use super::*;

    /// Writer 0 sends record 2 on a connection that it has replaced. Returns the answers.
    fn converse(connect: impl Fn() -> TcpStream) -> [String; 4] {
        let say = |mut to: &TcpStream, text: &str| {
            to.write_all(text.as_bytes()).unwrap();
            let mut answer = String::new();
            BufReader::new(to).read_line(&mut answer).unwrap();
            answer
        };
        let (old, new, other) = (connect(), connect(), connect());
        [
            say(&old, "HELLO 0\nPUT 1\n"),
            say(&other, "HELLO 1\nPUT 1\n"),
            say(&new, "HELLO 0\nPUT 3\n"),
            say(&old, "PUT 2\n"),
        ]
    }

    const ANSWERS: [&str; 4] = ["ACK 1 7 a\n", "ACK 1 7 a\n", "ACK 3 7 a\n", ""];

    fn stored() -> Vec<u8> {
        let line = |n| {
            let (epoch, node) = (7, "a".into());
            Record { n, epoch, node }.to_line(0)
        };
        [1, 3].map(line).concat().into_bytes()
    }

    #[test]
    fn database_stores_no_record_for_a_disconnected_writer() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("records.db");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = Server::new(&path, 7, "a".into()).unwrap();
        thread::spawn(move || accept(&listener, &server));
        assert_eq!(converse(|| TcpStream::connect(address).unwrap()), ANSWERS);
        assert_eq!(read(&path).unwrap()[&0], stored());
    }

    #[test]
    fn workload_stores_no_record_for_a_disconnected_writer_and_ends_on_sigterm() {
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let program = dir.path().join("workload");
        std::fs::write(&program, crate::stage::WORKLOAD).unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        // An address of the loopback interface that is this process's own.
        let [_, a, b, c] = std::process::id().to_be_bytes();
        let address = format!("127.{}.{b}.{c}:7000", a + 1);
        let mut server = Command::new(&program)
            .args(["serve".as_ref(), dir.path().as_os_str(), address.as_ref()])
            .envs([("FAILOVER_EPOCH", "7"), ("FAILOVER_NODE", "a")])
            .spawn()
            .unwrap();
        let connect = || crate::play::retry(|| Ok(TcpStream::connect(&address)?)).unwrap();
        let answers = converse(connect);
        kill(Pid::from_raw(server.id().cast_signed()), Signal::SIGTERM).unwrap();
        assert!(server.wait().unwrap().success());
        assert_eq!(answers, ANSWERS);
        assert_eq!(std::fs::read(dir.path().join("w0.log")).unwrap(), stored());
    }
}
