//! The workload of `failover drill` and of the demo: a server that is the init of the container, and its writers.
//!
//! Built separately and linked statically, so that the container needs only this file.
//!
//! - `workload` as process 1 (or `workload serve DIR ADDRESS`): keeps one file for each writer in `/data`. A client sends
//!   `HELLO <writer>` once and then `PUT <n>` repeatedly. Each one is appended as a record and made durable with
//!   fdatasync before the answer `ACK <n> <epoch> <node>`. What waits on a writer's older connections is not stored.
//!   Its environment can have:
//!   - `WORKLOAD_LISTEN`: where it listens on each node, as `node1=10.0.254.1:7790,node2=10.0.254.2:7790`;
//!   - `WORKLOAD_IDLE`: it ends after so many seconds without a record;
//!   - `WORKLOAD_NO_FSYNC`: it does not call fdatasync. This is a sabotage that the demo must detect.
//! - `workload client ADDRESS WRITERS PAUSE`: runs this many writers, which pause for so many milliseconds after each
//!   answer, and prints their lines (`client.rs`) until SIGTERM. `precise-client` also times outages to 50 ms.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

#[path = "../src/drill/workload/client.rs"]
mod client;
#[path = "../src/drill/workload/newest.rs"]
mod newest;
#[allow(dead_code, reason = "only who judges reads records back")]
#[path = "../src/drill/workload/record.rs"]
mod record;
use newest::Newest;
use record::Record;

static STOP: AtomicBool = AtomicBool::new(false);
/// The socket that wakes the server for its stop.
static WAKES: AtomicI32 = AtomicI32::new(-1);

const SIGTERM: i32 = 15;
const SIGPWR: i32 = 30;
const SHUT_WR: i32 = 1;

unsafe extern "C" {
    fn signal(signum: i32, handler: usize) -> usize;
    fn shutdown(socket: i32, how: i32) -> i32;
}

extern "C" fn on_stop(_: i32) {
    STOP.store(true, Ordering::SeqCst);
    let wakes = WAKES.load(Ordering::SeqCst);
    if wakes >= 0 {
        // SAFETY: the socket is never closed, and nothing else uses it.
        unsafe { shutdown(wakes, SHUT_WR) };
    }
}

fn catch_stop_signals() {
    for number in [SIGTERM, SIGPWR] {
        // SAFETY: `on_stop` has the signature of a signal handler, lives as long as the program,
        // and only uses atomics and shutdown(2), which are allowed in a handler.
        unsafe { signal(number, on_stop as extern "C" fn(i32) as usize) };
    }
}

fn main() {
    catch_stop_signals();
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        [] if std::process::id() == 1 => listen().and_then(|at| serve(Path::new("/data"), &at)),
        ["serve", dir, address] => serve(Path::new(dir), address),
        ["client", address, writers, pause] => write(address, writers, pause, false),
        ["precise-client", address, writers, pause] => write(address, writers, pause, true),
        _ => Err(io::Error::other("usage: workload serve DIR ADDRESS | workload client ADDRESS WRITERS PAUSE")),
    };
    if let Err(error) = result {
        eprintln!("workload: {error}");
        std::process::exit(1);
    }
}

fn write(address: &str, writers: &str, pause: &str, precise: bool) -> io::Result<()> {
    let address: SocketAddr =
        address.parse().map_err(|_| io::Error::other(format!("{address:?} is not ADDRESS:PORT")))?;
    let number = |text: &str| text.parse::<u32>().map_err(|_| io::Error::other(format!("{text:?} is not a number")));
    let (writers, pause) = (number(writers)?, Duration::from_millis(number(pause)?.into()));
    // One write a line: the reader may take the end of the program for the end of the last one.
    let tell = |line: &str| {
        let mut out = io::stdout().lock();
        out.write_all(format!("{line}\n").as_bytes())?;
        out.flush()
    };
    if precise {
        client::write_precisely(address, writers, pause, &STOP, &tell)
    } else {
        client::write(&[address], writers, pause, &STOP, &tell)
    }
}

fn variable(name: &str) -> io::Result<String> {
    std::env::var(name).map_err(|_| io::Error::other(format!("{name} is not in the environment")))
}

/// Where to listen on this node.
fn listen() -> io::Result<String> {
    let Ok(all) = variable("WORKLOAD_LISTEN") else {
        return Ok("0.0.0.0:7000".to_owned());
    };
    let node = variable("FAILOVER_NODE")?;
    let mut pairs = all.split(',').filter_map(|pair| pair.split_once('='));
    let ours = pairs.find(|(name, _)| *name == node);
    let (_, at) = ours.ok_or_else(|| io::Error::other(format!("WORKLOAD_LISTEN has no {node}")))?;
    Ok(at.to_owned())
}

struct Store {
    dir: PathBuf,
    epoch: u64,
    node: String,
    fsync: bool,
    begun: Instant,
    /// When the last record came, in seconds since then.
    heard: AtomicU64,
    newest: Newest,
    /// The file of each writer, once it is open and ends with a whole record.
    files: Mutex<BTreeMap<u32, Arc<Mutex<Option<File>>>>>,
}

fn serve(dir: &Path, address: &str) -> io::Result<()> {
    let idle: Option<u64> = variable("WORKLOAD_IDLE").ok().and_then(|seconds| seconds.parse().ok());
    let store = Arc::new(Store {
        dir: dir.to_owned(),
        epoch: variable("FAILOVER_EPOCH")?
            .parse()
            .map_err(|_| io::Error::other("FAILOVER_EPOCH is not a number"))?,
        node: variable("FAILOVER_NODE")?,
        fsync: std::env::var_os("WORKLOAD_NO_FSYNC").is_none(),
        begun: Instant::now(),
        heard: AtomicU64::new(0),
        newest: Newest::default(),
        files: Mutex::default(),
    });
    fs::create_dir_all(dir)?;
    let listener = TcpListener::bind(address)?;
    let accepts = Arc::clone(&store);
    thread::spawn(move || accept(&listener, &accepts));

    let (mut woken, wakes) = UnixStream::pair()?;
    WAKES.store(wakes.into_raw_fd(), Ordering::SeqCst);
    woken.set_read_timeout(idle.map(|_| Duration::from_secs(1)))?;
    let forgotten = || {
        let silent = store.begun.elapsed().as_secs().saturating_sub(store.heard.load(Ordering::Relaxed));
        idle.is_some_and(|idle| silent > idle)
    };
    while !STOP.load(Ordering::SeqCst) && !forgotten() {
        // Nothing is ever sent: it ends with a signal, or when its time is over.
        let _ = woken.read(&mut [0]);
    }
    Ok(())
}

fn accept(listener: &TcpListener, store: &Store) {
    newest::accept(listener, |stream, connection| {
        if let Err(error) = answer(store, stream, connection) {
            eprintln!("workload: {error}");
        }
    });
}

fn answer(store: &Store, stream: TcpStream, connection: u64) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut to = stream.try_clone()?;
    let mut lines = BufReader::new(stream).lines();
    let bad = |line: &str| io::Error::other(format!("unexpected request {line:?}"));

    let Some(hello) = lines.next().transpose()? else { return Ok(()) };
    let writer: u32 = hello
        .strip_prefix("HELLO ")
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| bad(&hello))?;
    store.newest.greets(writer, connection);
    let kept = Arc::clone(store.files.lock().unwrap_or_else(PoisonError::into_inner).entry(writer).or_default());

    for line in lines {
        let line = line?;
        store.heard.store(store.begun.elapsed().as_secs(), Ordering::Relaxed);
        let n = line.strip_prefix("PUT ").and_then(|n| n.parse().ok()).ok_or_else(|| bad(&line))?;
        let record = Record { n, epoch: store.epoch, node: store.node.clone() };
        let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
        if store.newest.has_left(writer, connection) {
            break;
        }
        // After an error it is opened anew.
        let mut file = kept.take().map_or_else(|| open_whole(&store.dir.join(format!("w{writer}.log"))), Ok)?;
        file.write_all(record.to_line(writer).as_bytes())?;
        if store.fsync {
            file.sync_data()?;
        }
        *kept = Some(file);
        drop(kept);
        to.write_all(format!("ACK {n} {} {}\n", store.epoch, store.node).as_bytes())?;
    }
    Ok(())
}

/// Opens a writer's file for appending, and removes a last record that is incomplete: it was never acknowledged, and
/// the next one must begin on a new line.
fn open_whole(path: &Path) -> io::Result<File> {
    let existed = path.exists();
    let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    let whole = content.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    if whole < content.len() {
        file.set_len(whole as u64)?;
        file.seek(SeekFrom::End(0))?;
    }
    if !existed {
        // The name must be as durable as the records.
        file.sync_all()?;
        if let Some(dir) = path.parent() {
            File::open(dir)?.sync_all()?;
        }
    }
    Ok(file)
}

