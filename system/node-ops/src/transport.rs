//! Carries a protocol over the standard streams of a program such as `ssh`: starts the program, limits how long it may
//! stall, collects its standard error, and reaps it.
//!
//! Unlike [`program`](crate::program), this leaves the program in the caller's session, so that ssh can prompt on the
//! terminal.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::process::{
    Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio,
};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bounded_read::Limit;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};

use crate::process::Process;

/// How long to wait for the end of standard error, which a persistent ssh master keeps open.
const STDERR_GRACE: Duration = Duration::from_secs(2);
/// How long a program may take to clean up, or to die. One that hangs in the kernel survives the signal.
const EXIT_GRACE: Duration = Duration::from_secs(5);
const CANCEL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a program with pipes as its three standard streams.
///
/// # Errors
///
/// The system's error if it cannot be started.
pub fn spawn(command: &mut Command) -> io::Result<(Child, ChildStdin, ChildStdout, ChildStderr)> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    let stdin = child.stdin.take().expect("stdin is piped");
    let stdout = child.stdout.take().expect("stdout is piped");
    let stderr = child.stderr.take().expect("stderr is piped");
    Ok((child, stdin, stdout, stderr))
}

/// Runs a program to its end, while `feed` writes its input.
///
/// # Errors
///
/// [`ErrorKind::TimedOut`] if it was killed because a write or its exit took longer than `timeout`;
/// [`ErrorKind::FileTooLarge`] if its output exceeds [`Limit::OUTPUT`]; as [`spawn`].
pub fn run<T>(
    command: &mut Command,
    timeout: Duration,
    feed: impl FnOnce(&mut Dialogue) -> T,
) -> io::Result<(Output, T)> {
    let mut dialogue = Dialogue::open(command, timeout)?;
    let stdout = dialogue.output.take().expect("a new dialogue is open");
    let stdout = in_background(|| bounded_read::read_from(stdout, Limit::OUTPUT))?;
    let fed = feed(&mut dialogue);
    let status = dialogue.close(timeout)?;
    let stdout = stdout.recv_timeout(timeout).or(Err(ErrorKind::TimedOut))?;
    let output = Output {
        status,
        stdout: stdout?,
        stderr: dialogue.connection.final_stderr(),
    };
    Ok((output, fed))
}

/// The input, standard error and process of a transport, which threads can share. Dropping it kills the process.
pub struct Connection {
    input: Mutex<Option<Box<dyn Write + Send>>>,
    program: Mutex<Option<Child>>,
    stderr: Arc<Mutex<Vec<u8>>>,
    stderr_ended: Mutex<Receiver<()>>,
}

impl Connection {
    /// Takes over the parts of a transport. A thread reads `stderr`, and discards what exceeds `stderr_limit`.
    ///
    /// # Errors
    ///
    /// The system's error if the thread cannot be started.
    pub fn new(
        program: Option<Child>,
        input: Box<dyn Write + Send>,
        mut stderr: Box<dyn Read + Send>,
        stderr_limit: Limit,
    ) -> io::Result<Self> {
        let connection = Self {
            input: Mutex::new(Some(input)),
            program: Mutex::new(program),
            stderr: Arc::default(),
            stderr_ended: Mutex::new(channel().1),
        };
        let kept = Arc::downgrade(&connection.stderr);
        *lock(&connection.stderr_ended) = in_background(move || {
            let mut piece = [0; 4096];
            while let Ok(length @ 1..) = stderr.read(&mut piece)
                && let Some(kept) = kept.upgrade()
            {
                let mut kept = lock(&kept);
                kept.extend(&piece[..length]);
                kept.truncate(stderr_limit.bytes().try_into().unwrap_or(usize::MAX));
            }
        })?;
        Ok(connection)
    }

    /// Writes a whole message, which the messages of other threads cannot interrupt.
    ///
    /// # Errors
    ///
    /// The input's error; [`ErrorKind::BrokenPipe`] after [`close`](Self::close).
    pub fn send(&self, message: &[u8]) -> io::Result<()> {
        let mut input = lock(&self.input);
        let input = input.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        input.write_all(message)?;
        input.flush()
    }

    /// Whether there is a process, and it has not exited.
    pub fn is_running(&self) -> bool {
        matches!(
            lock(&self.program).as_mut().map(Child::try_wait),
            Some(Ok(None))
        )
    }

    /// Closes the input, and waits for the process to exit.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::TimedOut`] if it was killed after `patience`; [`ErrorKind::NotFound`] if there is none any more.
    pub fn close(&self, patience: Duration) -> io::Result<ExitStatus> {
        drop(lock(&self.input).take());
        let mut program = lock(&self.program);
        let mut child = program.take().ok_or(ErrorKind::NotFound)?;
        reap(&mut child, patience).inspect_err(|_| {
            let _ = child.kill().and_then(|()| reap(&mut child, EXIT_GRACE));
        })
    }

    /// The standard error that has arrived so far.
    pub fn stderr(&self) -> Vec<u8> {
        lock(&self.stderr).clone()
    }

    /// The standard error of a closed connection. Waits up to 2 s for its end.
    pub fn final_stderr(&self) -> Vec<u8> {
        let _ = lock(&self.stderr_ended).recv_timeout(STDERR_GRACE);
        self.stderr()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.close(Duration::ZERO);
    }
}

/// A running program that answers requests. Dropping it lets the program clean up, and then kills it.
///
/// Once a read or write has made no progress within the timeout, all of them fail with [`ErrorKind::TimedOut`].
#[derive(Debug)]
pub struct Dialogue {
    /// How much longer than the timeout a read may take.
    pub allowance: Duration,
    connection: Arc<Connection>,
    output: Option<BufReader<ChildStdout>>,
    timeout: Duration,
    stalled: bool,
    hung_up: bool,
}

impl Dialogue {
    /// Starts the program.
    ///
    /// # Errors
    ///
    /// As [`spawn`].
    pub fn open(command: &mut Command, timeout: Duration) -> io::Result<Self> {
        let (child, stdin, stdout, stderr) = spawn(command)?;
        let nonblocking = fcntl(&stdin, FcntlArg::F_SETFL(OFlag::O_NONBLOCK));
        let input = Box::new(TimedInput { stdin, timeout });
        let connection = Connection::new(Some(child), input, Box::new(stderr), Limit::OUTPUT)?;
        nonblocking?;
        Ok(Self {
            allowance: Duration::ZERO,
            connection: Arc::new(connection),
            output: Some(BufReader::with_capacity(64 << 10, stdout)),
            timeout,
            stalled: false,
            hung_up: false,
        })
    }

    /// The part that other threads can use.
    #[must_use]
    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Whether the program has stalled, or has closed its input or output.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.stalled || self.hung_up
    }

    /// Reads a line of at most [`Limit::MESSAGE`], which must be complete within `timeout`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::TimedOut`]; [`ErrorKind::Interrupted`] if it is `cancelled`; others if the dialogue has ended.
    pub fn read_message(
        &mut self,
        timeout: Duration,
        cancelled: &dyn Fn() -> bool,
    ) -> io::Result<Vec<u8>> {
        let started = Instant::now();
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            // A prompt reply is delivered even to a caller that was cancelled.
            match started.elapsed() {
                waited if waited < CANCEL_INTERVAL => {}
                _ if cancelled() => return Err(ErrorKind::Interrupted.into()),
                waited if waited >= timeout => return Err(ErrorKind::TimedOut.into()),
                _ => {}
            }
            if self.is_readable(CANCEL_INTERVAL)? {
                match self.fill_buf()?.read_until(b'\n', &mut line)? {
                    0 => return Err(ErrorKind::UnexpectedEof.into()),
                    length => self.consume(length),
                }
                Limit::MESSAGE.check(line.len() as u64)?;
            }
        }
        Ok(line)
    }

    /// Closes the input, waits for the program to exit, and discards its unread output.
    ///
    /// # Errors
    ///
    /// As [`Connection::close`]. A program that has stalled is killed at once.
    pub fn close(&mut self, patience: Duration) -> io::Result<ExitStatus> {
        let patience = if self.stalled {
            Duration::ZERO
        } else {
            patience
        };
        let status = self.connection.close(patience);
        self.output = None;
        match self.stalled {
            true => Err(ErrorKind::TimedOut.into()),
            false => status,
        }
    }

    fn is_readable(&self, timeout: Duration) -> io::Result<bool> {
        let output = self.output.as_ref().ok_or(ErrorKind::BrokenPipe)?;
        Ok(!output.buffer().is_empty() || is_ready(output.get_ref(), PollFlags::POLLIN, timeout)?)
    }
}

impl BufRead for Dialogue {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.stalled || !self.is_readable(self.timeout.saturating_add(self.allowance))? {
            self.stalled = true;
            return Err(ErrorKind::TimedOut.into());
        }
        let output = self.output.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        let bytes = output.fill_buf()?;
        self.hung_up |= bytes.is_empty();
        Ok(bytes)
    }

    fn consume(&mut self, length: usize) {
        if let Some(output) = &mut self.output {
            output.consume(length);
        }
    }
}

impl Read for Dialogue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

impl Write for Dialogue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stalled {
            return Err(ErrorKind::TimedOut.into());
        }
        self.connection.send(bytes).inspect_err(|error| {
            self.stalled |= error.kind() == ErrorKind::TimedOut;
            self.hung_up |= error.kind() == ErrorKind::BrokenPipe;
        })?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Dialogue {
    fn drop(&mut self) {
        // A program that is still sending must not block.
        self.output = None;
        let _ = self.close(EXIT_GRACE);
    }
}

struct TimedInput {
    /// The pipe is non-blocking.
    stdin: ChildStdin,
    timeout: Duration,
}

impl Write for TimedInput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        while is_ready(&self.stdin, PollFlags::POLLOUT, self.timeout)? {
            match self.stdin.write(bytes) {
                Err(e) if e.kind() == ErrorKind::WouldBlock => {}
                written => return written,
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_ready(pipe: impl AsFd, event: PollFlags, timeout: Duration) -> io::Result<bool> {
    let started = Instant::now();
    loop {
        let left = PollTimeout::try_from(timeout.saturating_sub(started.elapsed()));
        let pipes = &mut [PollFd::new(pipe.as_fd(), event)];
        match poll(pipes, left.unwrap_or(PollTimeout::MAX)) {
            Err(nix::errno::Errno::EINTR) => {}
            ready => return Ok(ready? > 0),
        }
    }
}

fn reap(child: &mut Child, patience: Duration) -> io::Result<ExitStatus> {
    if let Some(status) = child.try_wait()? {
        return Ok(status);
    }
    let exited = Process::open(child.id()).and_then(|process| process.wait(patience));
    match exited.map_err(io::Error::other)? {
        true => child.wait(),
        false => Err(ErrorKind::TimedOut.into()),
    }
}

fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, result) = channel();
    std::thread::Builder::new().spawn(move || {
        // The caller may block these signals while a container is frozen. They must not arrive here instead.
        let _ = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]).thread_block();
        drop(sender.send(work()));
    })?;
    Ok(result)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
