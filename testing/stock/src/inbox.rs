//! The receiver of notifications, in place of an ntfy server.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::log;

const LONGEST_REQUEST: u64 = 1 << 16;

/// The bodies of the requests so far.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<Mutex<Vec<String>>>);

impl Inbox {
    /// Accepts every request, until the program exits.
    pub(crate) fn serve(listener: TcpListener) -> Self {
        let inbox = Self::default();
        let messages = Arc::clone(&inbox.0);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                match receive(&stream) {
                    Ok(body) => {
                        log(format!("notification: {}", body.trim()));
                        let mut messages = messages.lock().unwrap_or_else(PoisonError::into_inner);
                        messages.push(body);
                    }
                    Err(error) => log(format!("receiver of notifications: {error}")),
                }
            }
        });
        inbox
    }

    /// How many messages contain `text`.
    pub(crate) fn count(&self, text: &str) -> usize {
        let messages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        messages.iter().filter(|body| body.contains(text)).count()
    }
}

fn receive(mut stream: &TcpStream) -> io::Result<String> {
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut request = BufReader::new(stream.take(LONGEST_REQUEST));
    let mut length = 0;
    for line in request.by_ref().lines() {
        let line = line?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    let body = io::read_to_string(request.take(length))?;
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")?;
    Ok(body)
}
