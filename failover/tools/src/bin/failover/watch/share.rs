//! Publishes snapshots on a Unix socket for the unprivileged `failover-statusd`.

use std::fs;
use std::io::{ErrorKind as IoKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use ha_failover::watch::{Snapshot, Update};
use ha_failover::{Error, ErrorKind, Result};
use tools::complain;

/// Readers at one time; others are turned away.
const MAX_READERS: usize = 32;
/// A reader that blocks for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The newest snapshot as a line of JSON, with its number.
#[derive(Default)]
struct Newest {
    line: Mutex<(u64, Arc<String>)>,
    came: Condvar,
}

impl Newest {
    fn set(&self, line: String) {
        let mut newest = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        *newest = (newest.0 + 1, line.into());
        self.came.notify_all();
    }

    /// Waits for one that is newer than number `known`.
    fn after(&self, known: u64) -> (u64, Arc<String>) {
        let newest = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = self.came.wait_while(newest, |(number, _)| *number == known);
        newest.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Writes each snapshot to all who are connected. A slow reader misses snapshots, and delays nobody.
pub(super) fn share(updates: &Receiver<Update>, socket: &Path) -> Result<()> {
    let listener = listen(socket).map_err(|e| {
        Error::new(
            ErrorKind::Usage,
            format!("cannot create the socket {}: {e}", socket.display()),
        )
        .remedy("choose a path in an existing, writable directory")
    })?;
    let newest = Arc::new(Newest::default());
    let writes = Arc::clone(&newest);
    thread::spawn(move || accept(&listener, &writes));
    let mut last = Snapshot::default();
    while let Ok(update) = updates.recv() {
        match update.picture {
            Ok(snapshot) => last = snapshot,
            Err(e) => last.trouble = Some(e.chain()),
        }
        if let Ok(line) = serde_json::to_string(&last) {
            newest.set(line + "\n");
        }
    }
    Ok(())
}

/// Readable and writable for the owner and the group, so that the directory's group decides who may connect.
fn listen(socket: &Path) -> std::io::Result<UnixListener> {
    let listener = match UnixListener::bind(socket) {
        // Left by one that was killed.
        Err(e) if e.kind() == IoKind::AddrInUse && UnixStream::connect(socket).is_err() => {
            fs::remove_file(socket)?;
            UnixListener::bind(socket)?
        }
        other => other?,
    };
    fs::set_permissions(socket, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

fn accept(listener: &UnixListener, newest: &Arc<Newest>) {
    let readers = Arc::new(AtomicUsize::new(0));
    for stream in listener.incoming() {
        let mut stream = match stream {
            Ok(stream) if readers.load(Ordering::Relaxed) < MAX_READERS => stream,
            Ok(_) => continue,
            Err(e) => {
                // Out of descriptors, for example: the next one may have more luck.
                complain(&format!("failover: cannot accept a connection: {e}"));
                thread::sleep(Duration::from_secs(1));
                continue;
            }
        };
        readers.fetch_add(1, Ordering::Relaxed);
        let (newest, readers) = (Arc::clone(newest), Arc::clone(&readers));
        thread::spawn(move || {
            let mut known = 0;
            // Refused only for a length of zero.
            let _ = stream.set_write_timeout(Some(WRITE_TIMEOUT));
            loop {
                let (number, line) = newest.after(known);
                known = number;
                if stream.write_all(line.as_bytes()).is_err() {
                    break;
                }
            }
            readers.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::io::{BufRead, BufReader};
    use std::sync::mpsc::channel;

    use super::*;

    fn snapshot(at: &str) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.at = at.into();
        snapshot
    }

    #[test]
    fn new_socket_client_gets_the_latest_snapshot_and_then_updates() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("watch.sock");
        // One that was killed has left its socket.
        drop(UnixListener::bind(&socket).unwrap());
        let (sender, updates) = channel();
        let place = socket.clone();
        let shares = thread::spawn(move || share(&updates, &place));
        let tell = |at: &str| {
            let snapshot = Ok(snapshot(at));
            let whole = true;
            sender
                .send(Update {
                    picture: snapshot,
                    whole,
                })
                .unwrap();
        };
        tell("first");
        let connect = || loop {
            if let Ok(stream) = UnixStream::connect(&socket) {
                return BufReader::new(stream);
            }
            thread::sleep(Duration::from_millis(5));
        };
        let next = |reader: &mut BufReader<UnixStream>| {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            serde_json::from_str::<Snapshot>(&line).unwrap().at
        };
        let mut one = connect();
        assert_eq!(next(&mut one), "first");
        tell("second");
        assert_eq!(next(&mut one), "second");
        drop(one);
        assert_eq!(next(&mut connect()), "second");
        let mode = fs::metadata(&socket).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o660);
        assert!(
            share(&channel().1, &socket).is_err(),
            "one is there already"
        );
        drop(sender);
        shares.join().unwrap().unwrap();
    }
}
