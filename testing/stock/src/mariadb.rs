//! The part of MariaDB's client protocol that the demo needs: a login without a password, and
//! text queries for one column of short values.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

const CLIENT_PROTOCOL_41: u32 = 0x200;
const CLIENT_SECURE_CONNECTION: u32 = 0x8000;
const COM_QUERY: u8 = 3;
const OK: u8 = 0;
const EOF: u8 = 0xfe;
const ERR: u8 = 0xff;

pub(crate) struct Connection<S = TcpStream>(S);

impl Connection {
    pub(crate) fn open(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(timeout))?;
        let mut connection = Self(stream);
        let _greeting = connection.receive()?;
        let mut login = (CLIENT_PROTOCOL_41 | CLIENT_SECURE_CONNECTION)
            .to_le_bytes()
            .to_vec();
        // Default packet size and character set, and reserved bytes.
        login.resize(32, 0);
        login.extend(b"demo\0\0");
        connection.send(1, &login)?;
        connection.expect_ok()?;
        Ok(connection)
    }
}

impl<S: Read + Write> Connection<S> {
    /// Runs a statement in autocommit mode: success means that it is committed.
    pub(crate) fn execute(&mut self, sql: &str) -> Result<()> {
        self.send(0, &[&[COM_QUERY], sql.as_bytes()].concat())?;
        self.expect_ok()
    }

    pub(crate) fn column(&mut self, sql: &str) -> Result<Vec<Vec<u8>>> {
        self.send(0, &[&[COM_QUERY], sql.as_bytes()].concat())?;
        ensure!(self.receive()? == [1], "expected one column from `{sql}`");
        let (_definition, _eof) = (self.receive()?, self.receive()?);
        let mut values = Vec::new();
        loop {
            match &self.receive()?[..] {
                [EOF, ..] => return Ok(values),
                [length @ ..=250, value @ ..] if usize::from(*length) == value.len() => {
                    values.push(value.to_vec())
                }
                row => bail!("unexpected row from `{sql}`: {row:?}"),
            }
        }
    }

    fn expect_ok(&mut self) -> Result<()> {
        let reply = self.receive()?;
        ensure!(reply.first() == Some(&OK), "unexpected reply {reply:?}");
        Ok(())
    }

    fn send(&mut self, sequence: u8, payload: &[u8]) -> Result<()> {
        let [low, high] = u16::try_from(payload.len())?.to_le_bytes();
        Ok(self
            .0
            .write_all(&[&[low, high, 0, sequence], payload].concat())?)
    }

    fn receive(&mut self) -> Result<Vec<u8>> {
        let mut header = [0; 4];
        self.0.read_exact(&mut header)?;
        let mut payload = vec![0; (u32::from_le_bytes(header) & 0xff_ffff) as usize];
        self.0.read_exact(&mut payload)?;
        if let [ERR, _, _, message @ ..] = &payload[..] {
            bail!("MariaDB: {}", String::from_utf8_lossy(message));
        }
        Ok(payload)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn replying(reply: &[u8]) -> (Connection<UnixStream>, UnixStream) {
        let (client, mut server) = UnixStream::pair().unwrap();
        server.write_all(reply).unwrap();
        server.shutdown(Shutdown::Write).unwrap();
        (Connection(client), server)
    }

    #[test]
    fn an_insert_counts_as_committed_only_after_a_complete_ok_packet() {
        let ok = b"\x07\0\0\x01\0\x01\0\x02\0\0\0";
        replying(ok).0.execute("insert").unwrap();
        for cut in 0..ok.len() {
            assert!(replying(&ok[..cut]).0.execute("insert").is_err());
        }
        let error = b"\x07\0\0\x01\xff\x5a\x04full";
        assert!(replying(error).0.execute("insert").is_err());
    }

    #[test]
    fn a_result_set_truncated_at_any_byte_is_an_error() {
        let reply = b"\x01\0\0\x01\x01\x04\0\0\x02\x03def\x05\0\0\x03\xfe\0\0\x02\0\
            \x03\0\0\x04\x02ab\x03\0\0\x05\x02cd\x05\0\0\x06\xfe\0\0\x02\0";
        assert_eq!(replying(reply).0.column("select").unwrap(), [b"ab", b"cd"]);
        for cut in 0..reply.len() {
            assert!(replying(&reply[..cut]).0.column("select").is_err());
        }
    }
}
