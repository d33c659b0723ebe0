//! Runs commands inside a container.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags};

use crate::call::Call;
use crate::container::Container;
use crate::ended::{Ended, Nothing, broken, ended, outcome};
use crate::error::{ErrorKind, Result};
use crate::os::without_sigpipe;
use crate::runner::{Helper, Next};
use crate::state::{Outcome, Unknown};
use crate::sys;
use crate::sys::Version;
use crate::wire::{Attach, Event, Reply, Verb};

/// A command to run inside a container.
///
/// By default it runs in all namespaces of the container, as its root, in its
/// root directory, with the limits, capabilities and security profile of the
/// container, with a new environment (`PATH`, `container` and the variables in
/// the configuration) and empty input.
///
/// liblxc can also run a function of the calling program in the container. This
/// crate does not offer that: the function would run in a copy of the program
/// without its other threads, where not even allocating memory is safe.
/// Instead, make the executable of the program available in the container and
/// attach to that.
#[derive(Clone, Debug)]
#[must_use]
pub struct AttachCommand {
    pub(crate) attach: Attach,
    stdin: Vec<u8>,
}

impl AttachCommand {
    /// The program, found inside the container along its `PATH`.
    pub fn new(program: impl Into<OsString>) -> Self {
        let argv = vec![program.into().into_vec()];
        let attach = Attach {
            argv,
            cwd: b"/".to_vec(),
            ..Attach::default()
        };
        Self {
            attach,
            stdin: Vec::new(),
        }
    }

    /// A command line for the container's `sh`.
    pub fn shell(line: impl Into<OsString>) -> Self {
        Self::new("sh").arg("-c").arg(line)
    }

    /// Adds an argument.
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.attach.argv.push(argument.into().into_vec());
        self
    }

    /// Adds arguments.
    pub fn args<A: Into<OsString>>(mut self, arguments: impl IntoIterator<Item = A>) -> Self {
        self.attach.argv.extend(
            arguments
                .into_iter()
                .map(|argument| argument.into().into_vec()),
        );
        self
    }

    /// Sets a variable of the command's environment.
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        let mut entry = name.into();
        entry.push("=");
        entry.push(value.into());
        self.attach.env.push(entry.into_vec());
        self
    }

    /// Passes this process's environment to the command as well.
    pub fn inherit_env(mut self) -> Self {
        self.attach.keep_env = true;
        self
    }

    /// Passes single variables of this process's environment to the command.
    pub fn keep_env<N: Into<OsString>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        let names = names.into_iter().map(|name| name.into().into_vec());
        self.attach.keep.extend(names);
        self
    }

    /// The directory inside the container. The command fails if its user cannot enter it.
    pub fn current_dir(mut self, dir: impl Into<OsString>) -> Self {
        self.attach.cwd = dir.into().into_vec();
        self
    }

    /// The user, as an id inside the container.
    pub fn uid(mut self, uid: u32) -> Self {
        self.attach.uid = Some(uid);
        self
    }

    /// The group, as an id inside the container.
    pub fn gid(mut self, gid: u32) -> Self {
        self.attach.gid = Some(gid);
        self
    }

    /// Supplementary groups, as ids inside the container. Needs liblxc 4.0.7.
    pub fn groups(mut self, groups: impl IntoIterator<Item = u32>) -> Self {
        self.attach.groups = Some(groups.into_iter().collect());
        self.attach.flags_on |= sys::LXC_ATTACH_SETGROUPS.cast_signed();
        self
    }

    /// Enters only these namespaces of the container, and stays in the host's
    /// others. For example, [`Namespace::Net`] alone runs a program of the host
    /// in the container's network.
    pub fn namespaces(mut self, namespaces: impl IntoIterator<Item = Namespace>) -> Self {
        let bits = namespaces.into_iter().map(Namespace::bit);
        self.attach.namespaces = Some(bits.fold(0, |all, bit| all | bit));
        self
    }

    /// The architecture for the command, as a number of personality(2), instead
    /// of the container's.
    pub fn personality(mut self, personality: i64) -> Self {
        self.attach.personality = Some(personality);
        self
    }

    /// Keeps the capabilities that the container's configuration drops.
    pub fn keep_capabilities(self) -> Self {
        self.without(sys::LXC_ATTACH_DROP_CAPABILITIES)
    }

    /// Stays in this process's cgroup: the container's limits do not apply.
    pub fn outside_cgroup(self) -> Self {
        self.without(sys::LXC_ATTACH_MOVE_TO_CGROUP)
    }

    /// Does not switch to the container's AppArmor or SELinux profile.
    pub fn outside_profile(self) -> Self {
        self.without(sys::LXC_ATTACH_LSM_EXEC)
    }

    /// Uses this AppArmor or SELinux label instead of the container's. Needs
    /// liblxc 4.0.7.
    pub fn label(mut self, label: impl Into<OsString>) -> Self {
        self.attach.label = Some(label.into().into_vec());
        self.attach.flags_on |= sys::LXC_ATTACH_LSM_LABEL.cast_signed();
        self
    }

    /// The command and what it executes cannot gain privileges (`no_new_privs`).
    pub fn no_new_privileges(mut self) -> Self {
        self.attach.flags_on |= sys::LXC_ATTACH_NO_NEW_PRIVS.cast_signed();
        self
    }

    /// Mounts /proc and /sys again for the command. This only has an effect if
    /// it enters some of the namespaces, but not the mount namespace.
    pub fn remount_proc_sys(mut self) -> Self {
        self.attach.flags_on |= sys::LXC_ATTACH_REMOUNT_PROC_SYS.cast_signed();
        self
    }

    /// Runs the command in a new session, controlled by its standard input if that is a terminal.
    pub(crate) fn new_session(mut self) -> Self {
        self.attach.flags_on |= sys::LXC_ATTACH_TERMINAL.cast_signed();
        self
    }

    fn without(mut self, flag: u32) -> Self {
        self.attach.flags_off |= flag.cast_signed();
        self
    }

    /// The command's input.
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = bytes.into();
        self
    }
}

/// A kind of namespace (`CLONE_NEW*`, sched.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Namespace {
    /// Mounts, and with them the root directory.
    Mount,
    /// Process numbers.
    Pid,
    /// Network devices, addresses, ports.
    Net,
    /// Host name.
    Uts,
    /// System V IPC and message queues.
    Ipc,
    /// Users and capabilities.
    User,
    /// The view of cgroups.
    Cgroup,
}

impl Namespace {
    fn bit(self) -> i32 {
        match self {
            Self::Mount => libc::CLONE_NEWNS,
            Self::Pid => libc::CLONE_NEWPID,
            Self::Net => libc::CLONE_NEWNET,
            Self::Uts => libc::CLONE_NEWUTS,
            Self::Ipc => libc::CLONE_NEWIPC,
            Self::User => libc::CLONE_NEWUSER,
            Self::Cgroup => libc::CLONE_NEWCGROUP,
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AttachOutput {
    /// Its exit status, or the signal that ended it. A failure to attach or to
    /// execute is an error instead.
    pub status: ExitStatus,
    /// Its standard output, until it ended.
    pub stdout: Vec<u8>,
    /// Its standard error, until it ended.
    pub stderr: Vec<u8>,
}

impl Nothing for AttachOutput {}

impl Container {
    /// Runs a command inside the container and collects its output.
    ///
    /// At the deadline the command is killed with all processes that it has started, and [`Unknown`] has the output so
    /// far. That needs Linux 5.14 and the right to create a cgroup (v2); otherwise only its process group is killed.
    ///
    /// If it ends in time, the daemons that it has started continue, and their later output is not collected. The output is
    /// kept in memory.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::ExecFailed`] with the errno if
    /// the command cannot be executed; [`ErrorKind::InvalidInput`] for a
    /// command without a name; [`ErrorKind::Io`] for a missing working directory;
    /// [`ErrorKind::Refused`] if attaching failed.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{AttachCommand, Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// let command = AttachCommand::new("/bin/busybox").args(["uname", "-n"]);
    /// let output = app.attach_run(&command, Duration::from_secs(30))?.done()?;
    /// if output.status.success() {
    ///     print!("{}", String::from_utf8_lossy(&output.stdout));
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-attach")]
    #[doc(alias = "attach_run_wait")]
    pub fn attach_run(
        &self,
        command: &AttachCommand,
        deadline: Duration,
    ) -> Result<Outcome<AttachOutput>> {
        let call = self.attach_call(command, deadline)?;
        let (pipes, stdio) = self.pipes()?;
        let helper = call.begin(Some(stdio))?;
        let mut streams = Streams {
            input: (!command.stdin.is_empty())
                .then_some((OwnedFd::from(pipes.stdin).into(), &command.stdin)),
            output: Stream::new(pipes.stdout),
            errors: Stream::new(pipes.stderr),
        };
        let ended = streams.converse(&call, helper)?;
        let (stdout, stderr) = (streams.output.content, streams.errors.content);
        Ok(match exit(&call, &command.attach, ended)? {
            Outcome::Done(status) => Outcome::Done(AttachOutput {
                status,
                stdout,
                stderr,
            }),
            Outcome::Unknown(unknown) => Outcome::Unknown(Unknown {
                stdout,
                stderr,
                ..unknown
            }),
        })
    }

    pub(crate) fn attach_call(
        &self,
        command: &AttachCommand,
        deadline: Duration,
    ) -> Result<Call<'_>> {
        let attach = &command.attach;
        let verb = Verb::Attach {
            attach: attach.clone(),
        };
        let call = self.call("attach", verb, deadline);
        if attach.argv.first().is_none_or(Vec::is_empty) {
            return Err(call.error(ErrorKind::InvalidInput, "the command has no name"));
        }
        let texts = attach.argv.iter().chain(&attach.env).chain(&attach.keep);
        if texts
            .chain([&attach.cwd])
            .chain(&attach.label)
            .any(|text| text.contains(&0))
        {
            return Err(call.error(ErrorKind::InvalidInput, "the command has a NUL byte in it"));
        }
        // An older library would ignore these options without an error.
        let since = Version {
            major: 4,
            minor: 0,
            micro: 7,
        };
        let version = self.lxcpath().liblxc_version();
        if (attach.groups.is_some() || attach.label.is_some()) && version < since {
            let detail = format!("groups and label need liblxc {since}, and this is {version}");
            return Err(call.error(ErrorKind::Unsupported, detail));
        }
        Ok(call)
    }
}

/// The result of the command, from the end of the helper.
pub(crate) fn exit(call: &Call<'_>, attach: &Attach, ended: Ended) -> Result<Outcome<ExitStatus>> {
    match ended {
        Ended::Reply(Reply::Exited { status }, _) => {
            Ok(Outcome::Done(ExitStatus::from_raw(status)))
        }
        Ended::Reply(Reply::ExecFailed { errno }, log) => {
            let program = attach
                .argv
                .first()
                .map(|name| String::from_utf8_lossy(name));
            let detail = format!("{} cannot be executed", program.unwrap_or_default());
            let cause = io::Error::from_raw_os_error(errno);
            Err(call
                .error(ErrorKind::ExecFailed, detail)
                .os(cause)
                .with_log(log))
        }
        ended => outcome(call, ended),
    }
}

impl Nothing for ExitStatus {}

/// The three pipes of a command.
struct Streams<'a> {
    /// `None` once everything is written, or nothing reads it.
    input: Option<(File, &'a [u8])>,
    output: Stream,
    errors: Stream,
}

impl Streams<'_> {
    fn converse(&mut self, call: &Call<'_>, mut helper: Helper) -> Result<Ended> {
        match self.exchange(&mut helper) {
            Ok(last) => Ok(ended(call, helper, last)),
            Err(error) => Err(broken(call, helper, error)),
        }
    }

    /// Transfers data until the helper has sent its last message.
    fn exchange(&mut self, helper: &mut Helper) -> io::Result<Next> {
        if let Some((pipe, _)) = &self.input {
            nonblocking(pipe)?;
        }
        nonblocking(&self.output.pipe)?;
        nonblocking(&self.errors.pipe)?;
        loop {
            let mut fds = Vec::with_capacity(3);
            if let Some((pipe, _)) = &self.input {
                fds.push(PollFd::new(pipe.as_fd(), PollFlags::POLLOUT));
            }
            for stream in [&self.output, &self.errors]
                .into_iter()
                .filter(|stream| !stream.ended)
            {
                fds.push(PollFd::new(stream.pipe.as_fd(), PollFlags::POLLIN));
            }
            let next = helper.next(&fds)?;
            // Also after the last event, because the pipes still contain
            // output.
            self.output.read()?;
            self.errors.read()?;
            match next {
                Next::Event(Event::Attached { .. }) => {}
                Next::Ready => self.write(),
                last => return Ok(last),
            }
        }
    }

    fn write(&mut self) {
        while let Some((pipe, left)) = &mut self.input {
            match without_sigpipe(|| pipe.write(left)) {
                Ok(written) => *left = &left[written..],
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return,
                    io::ErrorKind::Interrupted => continue,
                    // The command does not read the rest, which is not an
                    // error.
                    _ => *left = &[],
                },
            }
            if left.is_empty() {
                self.input = None;
            }
        }
    }
}

struct Stream {
    pipe: File,
    content: Vec<u8>,
    ended: bool,
}

impl Stream {
    fn new(pipe: impl Into<OwnedFd>) -> Self {
        Self {
            pipe: pipe.into().into(),
            content: Vec::new(),
            ended: false,
        }
    }

    fn read(&mut self) -> io::Result<()> {
        let mut chunk = [0; 16 << 10];
        while !self.ended {
            match self.pipe.read(&mut chunk) {
                Ok(0) => self.ended = true,
                Ok(length) => self.content.extend_from_slice(&chunk[..length]),
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return Ok(()),
                    io::ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }
}

pub(crate) fn nonblocking(fd: &impl AsFd) -> io::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
    fcntl(fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(())
}
