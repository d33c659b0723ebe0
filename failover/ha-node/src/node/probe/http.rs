//! The request of `ready.http`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ha_core::placement::HttpUrl;

/// The final status line must come within this many bytes.
const LIMIT: u64 = 16 * 1024;

/// Limits the time of all reads together, so that a trickling response times out too.
struct Timed {
    stream: TcpStream,
    begun: Instant,
    timeout: Duration,
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.timeout.saturating_sub(self.begun.elapsed());
        if !left.is_zero() {
            self.stream.set_read_timeout(Some(left))?;
            match self.stream.read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                other => return other,
            }
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "connected, but no response",
        ))
    }
}

/// Sends a GET request, which must be answered with a status from 200 to 399.
pub(in crate::node) fn get(url: &HttpUrl, connect: Duration, timeout: Duration) -> io::Result<()> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect_timeout(&url.address, connect)?;
    stream.set_write_timeout(Some(timeout))?;
    let request = format!(
        "GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: ha-failover\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        url.target, url.address
    );
    stream.write_all(request.as_bytes())?;
    let mut response = Timed {
        stream,
        begun,
        timeout,
    };
    let status = final_status(&mut response)?;
    // Closing with unread data resets the connection, which servers log as an error.
    response.timeout = timeout.min(begun.elapsed() + Duration::from_millis(50));
    let _ = io::copy(&mut response, &mut io::sink());
    match status {
        200..400 => Ok(()),
        _ => Err(io::Error::other(format!("status {status}"))),
    }
}

fn final_status(response: impl Read) -> io::Result<u16> {
    let mut in_headers = false;
    for line in BufReader::new(response.take(LIMIT)).split(b'\n') {
        let line = line?;
        if in_headers {
            in_headers = !line.trim_ascii().is_empty();
            continue;
        }
        let line = String::from_utf8_lossy(&line);
        let code = line
            .strip_prefix("HTTP/1.")
            .and_then(|rest| rest.split_whitespace().nth(1));
        match code.and_then(|code| code.parse().ok()) {
            Some(100..200) => in_headers = true,
            Some(status) => return Ok(status),
            None => break,
        }
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        "not an HTTP response",
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn http_probe_skips_1xx_responses_and_returns_the_final_status() {
        let status = |text: &str| final_status(text.as_bytes()).ok();
        assert_eq!(status("HTTP/1.0 204\r\n"), Some(204));
        assert_eq!(
            status("HTTP/1.1 103 Hints\r\nLink: x\r\n\r\nHTTP/1.1 503 No\r\n"),
            Some(503)
        );
        for wrong in ["", "SSH-2.0 200\r\n", "HTTP/1.1 100 Continue\r\n\r\n"] {
            assert_eq!(status(wrong), None, "{wrong}");
        }
        assert!(final_status(io::repeat(b'x')).is_err());
    }

    #[test]
    #[cfg_attr(miri, ignore = "Miri has no sockets")]
    fn server_that_accepts_but_never_responds_times_out() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", server.local_addr().unwrap())
            .parse()
            .unwrap();
        let error = get(&url, Duration::from_secs(60), Duration::from_millis(50)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
