//! The writers: each sends its next record once the previous one is answered, and reports the result.
//!
//! This source file is used by `failover drill`, and by the workload program, which is built separately.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// How long a writer waits for an answer before it counts the record as unknown.
const ANSWER: Duration = Duration::from_millis(2000);
/// How long it waits for a connection, and how long it sleeps at least after a refused one.
const CONNECT: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(20);
/// The limit of the pauses that grow.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The interval between a precise writer's records, and between its connection attempts.
const STEP: Duration = Duration::from_millis(25);
/// After this silence, a precise writer tests whether the server is still there.
const SUSPECT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Pace {
    pause: Duration,
    precise: bool,
    /// The pause is at least so many times as long as the last record took.
    rest: u32,
    /// How long one of the writers waits for an answer, so that a slow store acknowledges something.
    longest_answer: Duration,
}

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
    run(
        addresses,
        writers,
        Pace {
            pause,
            precise: false,
            rest: 0,
            longest_answer: ANSWER,
        },
        stop,
        tell,
    )
}

/// Like [`write()`], but pauses longer on a slow store, so that its services keep most of the throughput.
#[allow(dead_code, reason = "the workload program has no use for it")]
pub(crate) fn write_gently(
    addresses: &[SocketAddr],
    writers: u32,
    pause: Duration,
    stop: &AtomicBool,
    tell: Tell<'_>,
) -> io::Result<()> {
    let pace = Pace {
        pause,
        precise: false,
        rest: 2 * writers - 1,
        longest_answer: 10 * ANSWER,
    };
    run(addresses, writers, pace, stop, tell)
}

/// Like [`write()`], but the first writer finds each end of an outage within 25 ms, instead of waiting for timeouts.
///
/// # Errors
///
/// Those of `tell`.
pub fn write_precisely(
    address: SocketAddr,
    writers: u32,
    pause: Duration,
    stop: &AtomicBool,
    tell: Tell<'_>,
) -> io::Result<()> {
    run(
        &[address],
        writers,
        Pace {
            pause,
            precise: true,
            rest: 0,
            longest_answer: ANSWER,
        },
        stop,
        tell,
    )
}

fn run(
    addresses: &[SocketAddr],
    writers: u32,
    pace: Pace,
    stop: &AtomicBool,
    tell: Tell<'_>,
) -> io::Result<()> {
    let start = Instant::now();
    thread::scope(|scope| {
        let all: Vec<_> = (0..writers)
            .map(|writer| {
                let precise = pace.precise && writer == 0;
                let pause = if precise {
                    pace.pause.min(STEP)
                } else {
                    pace.pause
                };
                scope.spawn(move || {
                    write_records(
                        writer,
                        addresses,
                        Pace {
                            pause,
                            precise,
                            ..pace
                        },
                        start,
                        stop,
                        tell,
                    )
                })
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
    Pace {
        pause,
        precise,
        rest,
        longest_answer,
    }: Pace,
    start: Instant,
    stop: &AtomicBool,
    tell: Tell<'_>,
) -> io::Result<()> {
    let (mut sent, mut answered) = (0_u64, Instant::now());
    for address in addresses.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let stream = if precise {
            connect_eagerly(*address, stop)
        } else if writer == 1 {
            // One writer is patient, or a long round trip would look like an outage.
            TcpStream::connect_timeout(address, ANSWER)
        } else {
            TcpStream::connect_timeout(address, CONNECT)
        };
        let answer = if writer == 1 { longest_answer } else { ANSWER };
        let Ok(mut connection) = stream.and_then(|to| Connection::open(writer, to, answer)) else {
            // In a long outage, the attempts must not slow the service's start.
            let patience = (answered.elapsed() / 100).min(LONGEST_PAUSE);
            thread::sleep(RETRY.max(pause).max(patience));
            continue;
        };
        while !stop.load(Ordering::Relaxed) {
            sent += 1;
            let (asked, reply) = (Instant::now(), connection.put(sent, precise));
            let at = start.elapsed().as_micros();
            let pause = pause.max((asked.elapsed() * rest).min(LONGEST_PAUSE));
            let Ok((epoch, node)) = reply else {
                tell(&format!("unknown {writer} {sent} {at}"))?;
                thread::sleep(pause);
                break;
            };
            answered = Instant::now();
            tell(&format!("ok {writer} {sent} {epoch} {node} {at}"))?;
            thread::sleep(pause);
        }
    }
    tell(&format!("end {writer} {sent}"))
}

/// Overlaps connection attempts, because TCP repeats a lost SYN only after a second.
fn connect_eagerly(address: SocketAddr, stop: &AtomicBool) -> io::Result<TcpStream> {
    let (sender, connected) = mpsc::channel();
    while !stop.load(Ordering::Relaxed) {
        let sender = sender.clone();
        thread::Builder::new().spawn(move || {
            TcpStream::connect_timeout(&address, CONNECT).map(|to| sender.send(to))
        })?;
        if let Ok(stream) = connected.recv_timeout(STEP) {
            return Ok(stream);
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

struct Connection {
    to: TcpStream,
    from: BufReader<TcpStream>,
}

impl Connection {
    fn open(writer: u32, mut to: TcpStream, answer: Duration) -> io::Result<Self> {
        to.set_nodelay(true)?;
        to.set_read_timeout(Some(answer))?;
        to.set_write_timeout(Some(ANSWER))?;
        to.write_all(format!("HELLO {writer}\n").as_bytes())?;
        let from = BufReader::new(to.try_clone()?);
        Ok(Self { to, from })
    }

    /// Waits for a slow server, but not for one that no longer accepts connections.
    fn await_answer(&mut self) -> io::Result<()> {
        let begun = Instant::now();
        self.to.set_read_timeout(Some(SUSPECT))?;
        while let Err(error) = self.from.fill_buf() {
            if error.kind() != io::ErrorKind::WouldBlock || begun.elapsed() > ANSWER {
                return Err(error);
            }
            TcpStream::connect_timeout(&self.to.peer_addr()?, CONNECT)?;
        }
        Ok(())
    }

    /// Sends one record; returns the epoch and the node from the acknowledgement.
    fn put(&mut self, n: u64, precise: bool) -> io::Result<(u64, String)> {
        self.to.write_all(format!("PUT {n}\n").as_bytes())?;
        if precise {
            self.await_answer()?;
        }
        let mut line = String::new();
        io::Read::take(&mut self.from, 1 << 20).read_line(&mut line)?;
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
