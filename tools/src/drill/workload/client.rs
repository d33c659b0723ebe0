//! The writers: each sends its next record once the previous one is answered, and reports the result.
//!
//! This source file is used by `failover drill`, and by the workload program, which is built separately.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// How long a writer waits for an answer before it counts the record as unknown.
const ANSWER: Duration = Duration::from_millis(2000);
/// How long it waits for a connection, and how long it sleeps at least after a refused one.
const CONNECT: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(20);

/// Receives one line about each record.
pub type Tell<'a> = &'a (dyn Fn(&str) -> io::Result<()> + Sync);

/// Runs this many writers until `stop` is set. Each sends to the first of the addresses that accepts it, and pauses after
/// each record.
///
/// The lines are `ok <writer> <n> <epoch> <node> <microseconds>`, `unknown <writer> <n> <microseconds>` (sent, no
/// answer), and `end <writer> <last n sent>`. A record is sent only once. Without an answer it may be stored or not, and
/// the writer continues with the next number.
///
/// # Errors
///
/// Those of `tell`.
pub fn write(
    addresses: &[SocketAddr],
    writers: u32,
    pause: Duration,
    stop: &AtomicBool,
    tell: Tell<'_>,
) -> io::Result<()> {
    let start = Instant::now();
    thread::scope(|scope| {
        let all: Vec<_> = (0..writers)
            .map(|writer| {
                scope.spawn(move || write_records(writer, addresses, pause, start, stop, tell))
            })
            .collect();
        for writer in all {
            let ended = writer.join();
            ended.map_err(|_| io::Error::other("a writer panicked"))??;
        }
        Ok(())
    })
}

fn write_records(
    writer: u32,
    addresses: &[SocketAddr],
    pause: Duration,
    start: Instant,
    stop: &AtomicBool,
    tell: Tell<'_>,
) -> io::Result<()> {
    let mut sent = 0_u64;
    for address in addresses.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let Ok(mut connection) = Connection::open(writer, address) else {
            thread::sleep(RETRY.max(pause));
            continue;
        };
        while !stop.load(Ordering::Relaxed) {
            sent += 1;
            let reply = connection.put(sent);
            let at = start.elapsed().as_micros();
            let Ok((epoch, node)) = reply else {
                tell(&format!("unknown {writer} {sent} {at}"))?;
                thread::sleep(pause);
                break;
            };
            tell(&format!("ok {writer} {sent} {epoch} {node} {at}"))?;
            thread::sleep(pause);
        }
    }
    tell(&format!("end {writer} {sent}"))
}

struct Connection {
    to: TcpStream,
    from: BufReader<TcpStream>,
}

impl Connection {
    fn open(writer: u32, address: &SocketAddr) -> io::Result<Self> {
        let mut to = TcpStream::connect_timeout(address, CONNECT)?;
        to.set_nodelay(true)?;
        to.set_read_timeout(Some(ANSWER))?;
        to.set_write_timeout(Some(ANSWER))?;
        to.write_all(format!("HELLO {writer}\n").as_bytes())?;
        let from = BufReader::new(to.try_clone()?);
        Ok(Self { to, from })
    }

    /// Sends one record; returns the epoch and the node from the acknowledgement.
    fn put(&mut self, n: u64) -> io::Result<(u64, String)> {
        self.to.write_all(format!("PUT {n}\n").as_bytes())?;
        let mut line = String::new();
        self.from.read_line(&mut line)?;
        let mut words = line.trim_end_matches('\n').split(' ');
        match (
            words.next(),
            words.next(),
            words.next(),
            words.next(),
            words.next(),
        ) {
            (Some("ACK"), Some(number), Some(epoch), Some(node), None)
                if number.parse() == Ok(n) && line.ends_with('\n') =>
            {
                let epoch = epoch.parse().map_err(|_| io::ErrorKind::InvalidData)?;
                Ok((epoch, node.to_owned()))
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
