//! Runs a command inside a container.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::io::{IsTerminal, Read};
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::command_cgroup::{self, CommandCgroup};
use crate::container::Container;
use crate::os;
use crate::sys::{self, call};
use crate::traces::cgroups_of;
use crate::wire::{Attach, Event, Failure, KILL, Reply, STDIO};
use crate::{c_string, internal, optional, pointer, pointers, say, strings};

/// Written by the attached process just before `execvp`.
const READY: u8 = b'!';
/// Written instead if it cannot enter its directory.
const NO_DIRECTORY: u8 = b'/';

/// Handled here instead of by liblxc, which would relay the helper's own terminal.
const TERMINAL: c_int = sys::LXC_ATTACH_TERMINAL as c_int;

struct Payload<'a> {
    // Invariant: pointers to C strings, followed by a null pointer.
    argv: Vec<*const c_char>,
    report: BorrowedFd<'a>,
    /// The ends of the pipe by which the helper lets the command begin.
    gate: (BorrowedFd<'a>, BorrowedFd<'a>),
    cwd: &'a CStr,
    new_session: bool,
    /// The standard streams that liblxc must not see; see [`is_host_file`].
    withheld: [Option<BorrowedFd<'a>>; 3],
}

/// liblxc gives the command's standard streams to its user, with mode 0700. That is right for a
/// pipe, socket or terminal, but not for a file or device of the host.
fn is_host_file(stream: &OwnedFd) -> bool {
    let target = std::fs::read_link(format!("/proc/self/fd/{}", stream.as_raw_fd()));
    !stream.is_terminal() && !target.is_ok_and(|target| target.is_relative())
}

/// Runs in the attached process. It reports that it was reached and, if the
/// command cannot be executed, the errno: exit statuses do not distinguish
/// these cases.
unsafe extern "C" fn execute(payload: *mut c_void) -> c_int {
    // SAFETY: liblxc passes on the pointer from `run`, in a copy of the memory
    // that `run` keeps until the attached process has ended.
    let payload = unsafe { &*payload.cast::<Payload<'_>>() };
    for (number, stream) in (0..).zip(payload.withheld) {
        if stream.is_some_and(|stream| !os::replace_stream(number, stream)) {
            return 127;
        }
    }
    match payload.new_session {
        true => os::new_session(),
        false => os::new_process_group(),
    }
    // SAFETY: this process executes the command or ends, and drops nothing.
    if !unsafe { os::await_parent(payload.gate.0, payload.gate.1) } {
        return 127;
    }
    // liblxc would go on in another directory.
    if let Err(errno) = os::change_dir(payload.cwd) {
        os::write_raw(payload.report, &[NO_DIRECTORY]);
        os::write_raw(payload.report, &errno.to_le_bytes());
        return 127;
    }
    os::write_raw(payload.report, &[READY]);
    // SAFETY: by the invariant on `argv`.
    let errno = unsafe { os::exec(&payload.argv) };
    os::write_raw(payload.report, &errno.to_le_bytes());
    127
}

/// A command's process group and cgroup. It has no cgroup without version 2, or without the right to create one.
struct CommandGroup {
    pid: i32,
    cgroup: Option<CommandCgroup>,
    /// Somebody may still want to kill the processes that outlive the first.
    has_handle: bool,
}

impl CommandGroup {
    /// `pid` is a child of this process that has no children yet.
    fn around(pid: i32, has_handle: bool) -> Self {
        // A handle may outlive the process, so the number alone could name the cgroup of a later command.
        let name = format!(
            "lxc-rs.{pid}.{}",
            UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()
        );
        let parent = cgroups_of(pid, |controllers, _| controllers.is_empty()).pop();
        let dir = parent.map(|parent| parent.join(name));
        let dir = dir.filter(|dir| std::fs::create_dir(dir).is_ok());
        if let Some(dir) = &dir {
            // The process group remains.
            let _ = command_cgroup::set(&dir.join("cgroup.procs"), &pid.to_string());
        }
        let cgroup = dir.map(CommandCgroup::at);
        Self {
            pid,
            cgroup,
            has_handle,
        }
    }

    /// Must precede the reaping of the command, after which its number could be another's.
    fn kill(&self) {
        self.cgroup.as_ref().map(CommandCgroup::kill);
        os::kill_child(-self.pid);
        os::kill_child(self.pid);
    }
}

impl Drop for CommandGroup {
    fn drop(&mut self) {
        if let Some(cgroup) = &self.cgroup {
            cgroup.dissolve(self.has_handle);
        }
    }
}

pub(crate) fn run(
    container: &Container,
    attach: &Attach,
    socket: &mut UnixStream,
    ends: Instant,
) -> Result<Reply, Failure> {
    let (argv, env, keep) = (
        strings(&attach.argv)?,
        strings(&attach.env)?,
        strings(&attach.keep)?,
    );
    let (cwd, label) = (c_string(&attach.cwd)?, optional(&attach.label)?);
    let (mut env, mut keep) = (pointers(&env), pointers(&keep));
    let mut groups = attach.groups.clone().unwrap_or_default();
    let (mut report, reporter) = os::pipe().map_err(internal)?;
    // SAFETY: with this verb the library executed us with descriptors at these
    // numbers, and only this function, which runs once, takes them.
    let stdio = STDIO.map(|number| unsafe { os::inherited(number) });
    let (_, placeholder) = os::pipe().map_err(internal)?;
    let gate = os::pipe().map_err(internal)?;
    let mut payload = Payload {
        argv: pointers(&argv)
            .into_iter()
            .map(<*mut c_char>::cast_const)
            .collect(),
        report: reporter.as_fd(),
        gate: (gate.0.as_fd(), gate.1.as_fd()),
        cwd: &cwd,
        new_session: attach.flags_on & TERMINAL != 0,
        withheld: stdio
            .each_ref()
            .map(|stream| is_host_file(stream).then(|| stream.as_fd())),
    };
    // SAFETY: plain pointers and numbers, for which zero is a value.
    let mut options: sys::lxc_attach_options_t = unsafe { mem::zeroed() };
    options.attach_flags = sys::LXC_ATTACH_DEFAULT as c_int & !attach.flags_off | attach.flags_on;
    options.attach_flags &= !TERMINAL;
    options.namespaces = attach.namespaces.unwrap_or(-1);
    options.personality = attach
        .personality
        .unwrap_or(sys::LXC_ATTACH_DETECT_PERSONALITY.into());
    options.initial_cwd = c"/".as_ptr().cast_mut();
    options.uid = attach.uid.unwrap_or(u32::MAX);
    options.gid = attach.gid.unwrap_or(u32::MAX);
    options.env_policy = if attach.keep_env {
        sys::lxc_attach_env_policy_t_LXC_ATTACH_KEEP_ENV
    } else {
        sys::lxc_attach_env_policy_t_LXC_ATTACH_CLEAR_ENV
    };
    options.extra_env_vars = env.as_mut_ptr();
    options.extra_keep_env = keep.as_mut_ptr();
    [options.stdin_fd, options.stdout_fd, options.stderr_fd] =
        [0, 1, 2].map(|n| match payload.withheld[n] {
            Some(_) => placeholder.as_raw_fd(),
            None => stdio[n].as_raw_fd(),
        });
    options.log_fd = -1;
    options.lsm_label = pointer(&label);
    options.groups.size = groups.len();
    options.groups.list = groups.as_mut_ptr();

    let mut pid = -1;
    let given = (&raw mut payload).cast();
    // SAFETY: `execute` gets the payload that it expects. The payload, the
    // options, all that they point to and the descriptors are locals that
    // outlive the call; the attached process has copies.
    let attached =
        unsafe { call!(container.0, attach(Some(execute), given, &mut options, &mut pid) else -1) };
    // The command has its own copies; ours would keep the pipes open.
    drop::<[OwnedFd; 3]>(stdio);
    drop::<OwnedFd>(reporter);
    if attached < 0 || pid <= 0 {
        return Err(Failure::Call { code: attached });
    }

    let mut group = CommandGroup::around(pid, attach.has_handle);
    // The library speaks this early only if nobody waits for the command any more.
    let [is_given_up] = os::ready([Some(socket.as_fd())], Duration::ZERO);
    let mut said = Vec::new();
    let mut in_time = !is_given_up && {
        os::write_raw(gate.1.as_fd(), &[READY]);
        let left = ends.saturating_duration_since(Instant::now());
        os::ready([Some(report.as_fd()), Some(socket.as_fd())], left)[0]
    };
    if in_time && (&report).take(1).read_to_end(&mut said).is_ok() && said == [READY] {
        // If the other end is closed, the next read of the socket shows it.
        let cgroup = group
            .cgroup
            .as_ref()
            .map(|it| it.dir.as_os_str().as_bytes().to_vec());
        group.has_handle &= say(socket, &Event::Attached { pid, cgroup }).is_ok();
        in_time = attend(&mut group, socket, ends);
    }
    if !in_time {
        group.kill();
    }
    let status = os::reap(pid).map_err(internal)?;
    drop(group);
    if !in_time {
        return Ok(Reply::TimedOut {
            state: container.state().to_vec(),
        });
    }
    // A short read contains less, which the match below handles.
    let _ = report.read_to_end(&mut said);
    let number = |errno: &[u8]| errno.try_into().map_or(0, i32::from_le_bytes);
    match said.split_first() {
        None => Err(Failure::Call { code: status }),
        Some((&NO_DIRECTORY, errno)) => Err(Failure::File {
            what: [
                b"the working directory ",
                &attach.cwd[..],
                b" cannot be entered",
            ]
            .concat(),
            errno: number(errno),
        }),
        Some((_, [])) => Ok(Reply::Exited { status }),
        Some((_, errno)) => Ok(Reply::ExecFailed {
            errno: number(errno),
        }),
    }
}

/// Forwards signals until the command has ended; false when the time is over.
fn attend(group: &mut CommandGroup, socket: &mut UnixStream, ends: Instant) -> bool {
    let pid = group.pid;
    let Some(pidfd) = os::pidfd(pid) else {
        return true;
    };
    let mut listening = true;
    loop {
        let left = ends.saturating_duration_since(Instant::now());
        let ears = listening.then(|| socket.as_fd());
        // Rounded up, so that it does not end a millisecond early.
        let [ended, spoke] = os::ready(
            [Some(pidfd.as_fd()), ears],
            left.saturating_add(Duration::from_millis(1)),
        );
        if spoke {
            let mut signal = [0];
            match socket.read(&mut signal) {
                Ok(1) if signal == [KILL] => group.kill(),
                Ok(1) => os::signal_child(pid, signal[0].into()),
                // The other end was closed: the command continues alone.
                _ => (listening, group.has_handle) = (false, false),
            }
        } else if ended || left.is_zero() {
            return ended;
        }
    }
}
