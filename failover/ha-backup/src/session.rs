//! Many requests to a remote host over one connection.
//!
//! The client chooses a random token, which marks the lines of the protocol among login banners and file contents. The server
//! greets with a reply.
//!
//! - A request is the line `TOKEN VERB NUMBER ./PATH/.`, where PATH is relative to the repository.
//! - A reply is any output, a line break, and the line `TOKEN ok`, `TOKEN absent` or `TOKEN data N`. The last is followed by N
//!   bytes and another reply.
//! - After a failure the server prints the reason to standard error, and exits.

use std::io::{self, Read, Write};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bounded_read::Limit;
use node_ops::shown;
use node_ops::transport::Dialogue;

use crate::error::{Error, Result, ensure, error};
use crate::pieces::write_pieces;
use crate::remote::Remote;

/// How a server is started.
pub(crate) trait Server {
    /// The last word of its command, for messages.
    const VERB: &'static str;

    fn remote(&self) -> &Remote;

    fn command(&self) -> Command;

    /// What the server reads before it greets.
    fn preamble(&self, token: &str) -> Vec<u8>;
}

/// A session that is opened on demand, and again after a failure. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SharedSession(Arc<Mutex<Option<Session>>>);

impl SharedSession {
    pub(crate) fn with<S: Server, T>(
        &self,
        server: &S,
        work: impl FnOnce(&mut Session) -> Result<T>,
    ) -> Result<T> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let open = slot.take_if(|session| session.pipe.connection().is_running());
        let mut session = match open {
            Some(session) => session,
            None => Session::open(server)?,
        };
        match work(&mut session) {
            Ok(value) => {
                *slot = Some(session);
                Ok(value)
            }
            Err(error) => Err(session.explain(server, error)),
        }
    }
}

pub(crate) struct Session {
    pipe: Dialogue,
    token: String,
    greeting: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    Ok,
    Absent,
    Data(u64),
}

impl Session {
    fn open<S: Server>(server: &S) -> Result<Self> {
        let remote = server.remote();
        let dialogue = Dialogue::open(&mut server.command(), remote.stall_deadline)
            .map_err(|e| remote.cannot_run(e))?;
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|e| remote.cannot_run(e.into()))?;
        let mut session = Self {
            pipe: dialogue,
            token: format!("{:032x}", u128::from_ne_bytes(random)),
            greeting: Vec::new(),
        };
        let preamble = server.preamble(&session.token);
        match session.write(&preamble).and_then(|()| session.output()) {
            Ok(greeting) => Ok(Self {
                greeting: greeting.unwrap_or_default(),
                ..session
            }),
            Err(error) => Err(session.explain(server, error)),
        }
    }

    /// Ends the session. The reason why a server has exited says more than a broken pipe does.
    fn explain<S: Server>(mut self, server: &S, error: Error) -> Error {
        if !self.pipe.has_failed() {
            return error;
        }
        let remote = server.remote();
        match self.pipe.close(remote.stall_deadline) {
            Ok(status) => remote.failed(S::VERB, status, &self.pipe.connection().final_stderr()),
            Err(cause) => remote.cannot_run(cause),
        }
    }

    /// What the server has printed before its first reply, after any login banner.
    pub(crate) fn greeting(&self) -> &[u8] {
        &self.greeting
    }

    /// Sends data of unknown length, and returns that length.
    pub(crate) fn write_pieces(&mut self, data: impl Read) -> Result<u64> {
        write_pieces(data, &mut self.pipe).map_err(broken)
    }

    /// Sends a request without waiting for a reply.
    pub(crate) fn request(&mut self, verb: &str, number: u64, path: &str) -> Result<()> {
        ensure!(
            !path.contains(['\n', '\0']),
            InvalidInput,
            "{}: a name on a remote target cannot contain a line break; rename it",
            shown(path)
        );
        let line = format!("{} {verb} {number} ./{path}/.\n", self.token);
        self.write(line.as_bytes())
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.pipe.write_all(bytes).map_err(broken)
    }

    /// Reads a reply, and returns the output before it; `None` if the path does not exist.
    pub(crate) fn output(&mut self) -> Result<Option<Vec<u8>>> {
        match self.reply().map_err(broken)? {
            (output, Reply::Ok) => Ok(Some(output)),
            (_, Reply::Absent) => Ok(None),
            (_, Reply::Data(_)) => Err(broken(invalid())),
        }
    }

    /// Like [`output`](Self::output), for a request that takes up to `time` without any sign of life.
    pub(crate) fn slow_output(&mut self, time: Duration) -> Result<Option<Vec<u8>>> {
        self.pipe.allowance = time;
        let output = self.output();
        self.pipe.allowance = Duration::ZERO;
        output
    }

    /// Passes the data of a reply to `read`; `None` if the file does not exist.
    pub(crate) fn data<T>(
        &mut self,
        read: impl FnOnce(&mut dyn Read) -> Result<T>,
    ) -> Result<Option<T>> {
        let left = match self.reply().map_err(broken)?.1 {
            Reply::Absent => return Ok(None),
            Reply::Ok => None,
            Reply::Data(bytes) => Some(bytes),
        };
        let mut data = Data {
            session: self,
            left,
        };
        let value = read(&mut data)?;
        io::copy(&mut data, &mut io::sink()).map_err(broken)?;
        Ok(Some(value))
    }

    /// Downloads a small file.
    pub(crate) fn get(&mut self, path: &str, limit: Limit) -> Result<Option<Vec<u8>>> {
        self.request("get", 0, path)?;
        self.data(|data| {
            bounded_read::read_from(data, limit)
                .map_err(|e| error!(Remote, "cannot read {}", shown(path)).caused_by(e))
        })
    }

    fn reply(&mut self) -> io::Result<(Vec<u8>, Reply)> {
        let mut output = Vec::new();
        loop {
            let line = bounded_read::read_line(&mut self.pipe, Limit::OUTPUT)?;
            let line = line.ok_or(io::ErrorKind::UnexpectedEof)?;
            let Some(rest) = line.strip_prefix(self.token.as_bytes()) else {
                output.extend(line);
                Limit::OUTPUT.check(output.len() as u64)?;
                continue;
            };
            // The line break before the token.
            output.pop();
            let rest = String::from_utf8_lossy(rest);
            let reply = match rest.split_whitespace().collect::<Vec<_>>()[..] {
                ["ok"] => Reply::Ok,
                ["absent"] => Reply::Absent,
                ["data", bytes] => Reply::Data(bytes.parse().map_err(|_| invalid())?),
                _ => return Err(invalid()),
            };
            return Ok((output, reply));
        }
    }
}

/// The contents of a file, in any number of pieces.
struct Data<'a> {
    session: &'a mut Session,
    /// The rest of the current piece; `None` at the end.
    left: Option<u64>,
}

impl Read for Data<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.left == Some(0) {
            self.left = match self.session.reply()? {
                (output, Reply::Ok) if output.is_empty() => None,
                (output, Reply::Data(bytes)) if output.is_empty() => Some(bytes),
                _ => return Err(invalid()),
            };
        }
        let Some(left) = self.left.as_mut().filter(|_| !buffer.is_empty()) else {
            return Ok(0);
        };
        match (&mut self.session.pipe).take(*left).read(buffer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                *left -= count as u64;
                Ok(count)
            }
        }
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid reply")
}

fn broken(cause: io::Error) -> Error {
    error!(Remote, "the connection to the remote host failed").caused_by(cause)
}
