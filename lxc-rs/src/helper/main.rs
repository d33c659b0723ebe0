//! The helper process: makes one call into liblxc, then ends.
//!
//! Most functions of liblxc fork. After a fork in a program with threads, only very few functions
//! are safe before another program is executed, and liblxc does much more. liblxc also waits for
//! its children itself, which fails in a program that ignores SIGCHLD or collects every child. And
//! a start leaves a monitor that is a copy of the whole program. So the library runs these
//! functions here: in a small program with one thread, default signals and no other descriptors.
//! Its log contains only this call, and it can be killed at a deadline.
//!
//! The build script compiles it. It is embedded in the library and executed from memory. It uses
//! only `std` and the liblxc whose path it gets. During `create`, liblxc executes it again as the
//! "template" program.
#![allow(
    unsafe_code,
    reason = "calls liblxc and a few functions of the C library"
)]

mod announce;
mod attach;
#[path = "../command_cgroup.rs"]
mod command_cgroup;
mod container;
mod defaults;
mod delivery;
mod devices;
mod frames;
mod hooks;
mod live;
#[path = "../monitors.rs"]
mod monitors;
mod mounts;
mod net;
mod os;
#[path = "../sys/mod.rs"]
mod sys;
mod template;
mod thaw;
mod traces;
#[path = "../wire.rs"]
mod wire;

use std::ffi::{CString, OsStr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use container::Container;
use delivery::Delivery;
use template::Template;
use traces::{Traces, has_child, lives, parent};
use wire::{Event, Failure, Launch, Reply, Request, Verb};

/// How often a state is read while waiting.
const POLL: Duration = Duration::from_millis(20);

fn main() -> ExitCode {
    os::catch_sigpipe();
    if let Some(template) = Template::from_arguments() {
        return template.run();
    }
    // Executed from memory, the process would be named after a descriptor number. A monitor inherits the name, and gets the
    // one it has with LXC's own tools.
    match std::env::args_os()
        .nth(1)
        .as_deref()
        .and_then(OsStr::to_str)
    {
        Some(wire::ANNOUNCE) => return announce(),
        Some("start") => os::set_name(c"lxc-start"),
        _ => os::set_name(c"lxc-rs-helper"),
    }
    os::close_on_exec_from(3);
    // SAFETY: the library put the socket at this number before it executed this program, and
    // nothing else uses the number.
    let mut socket = UnixStream::from(unsafe { os::inherited(wire::SOCKET) });
    let Ok(mut bytes) = wire::receive(&mut socket) else {
        return ExitCode::FAILURE;
    };
    if let Some(request) = Request::decode(&bytes)
        && request.verb == Verb::Load
    {
        // What is wrong with it the call itself will tell.
        let _ = load(&request).map(|_| say(&mut socket, &Event::Ready));
        let Ok(next) = wire::receive(&mut socket) else {
            // There was no call.
            return ExitCode::SUCCESS;
        };
        bytes = next;
    }
    let reply = match Request::decode(&bytes) {
        Some(request) => {
            serve(&request, &mut socket).unwrap_or_else(|failure| Reply::Failed { failure })
        }
        None => Reply::Failed {
            failure: internal("the request cannot be read"),
        },
    };
    match say(&mut socket, &Event::Done { reply }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn announce() -> ExitCode {
    os::set_name(c"lxc-announce");
    // SAFETY: this program has opened nothing yet, and uses no inherited descriptor above these.
    unsafe { os::close_from(wire::STDIO[2] + 1) };
    // SAFETY: the library put descriptors at these numbers, and nothing else uses them.
    let given = wire::STDIO.map(|number| unsafe { os::inherited(number) });
    let Err(error) = announce::run(given) else {
        return ExitCode::SUCCESS;
    };
    let name = std::env::args_os().nth(3).unwrap_or_default();
    os::log_error(&format!(
        "container {}: cannot announce its addresses: {error}",
        name.display()
    ));
    ExitCode::FAILURE
}

fn say(socket: &mut UnixStream, event: &Event) -> std::io::Result<()> {
    wire::send(socket, &event.encode())
}

fn load(request: &Request) -> Result<sys::Library, Failure> {
    let library = c_string(&request.library)?;
    // SAFETY: the calling program names the file that its own liblxc was loaded from, over a socket
    // that nothing else has.
    let library = unsafe { sys::Library::open_file(&library) };
    library.map_err(|error| Failure::Library {
        text: match error {
            sys::LoadError::Missing(text) | sys::LoadError::Version(text) => text.into_bytes(),
        },
    })
}

fn serve(request: &Request, socket: &mut UnixStream) -> Result<Reply, Failure> {
    let ends = Instant::now().checked_add(Duration::from_millis(request.millis));
    // Beyond the clock's range: until the library ends this program.
    let ends = ends.unwrap_or_else(|| Instant::now() + Duration::from_secs(1 << 30));
    let library = load(request)?;
    let open = |library| {
        let container = Container::open(
            library,
            &c_string(&request.name)?,
            &c_string(&request.lxcpath)?,
        )?;
        container.apply(&request.edits)?;
        Ok::<_, Failure>(container)
    };
    // The monitor keeps the log that is open when it starts. If the container has a log file of its
    // own, no other log may be open, because liblxc prefers that.
    if let Verb::Start { launch } = &request.verb
        && let Ok(container) = open(library.clone())
        && let Some(tail) = container.own_log()
    {
        let started = start(&container, launch);
        tail.copy_to_log();
        return started;
    }
    library.log_to(&c_string(
        format!("/proc/self/fd/{}", wire::LOG).as_bytes(),
    )?);
    let container = open(library)?;
    say(socket, &Event::Ready).map_err(internal)?;
    match &request.verb {
        Verb::Create => return create(&container, socket),
        Verb::Template { template } => {
            os::log_output();
            return yes(container.create_by(template)?);
        }
        Verb::State | Verb::Wait { .. } | Verb::WaitGone => {}
        _ if container.0.is_defined() => {}
        _ => return Err(Failure::NotDefined),
    }
    match &request.verb {
        Verb::Check | Verb::Load | Verb::Create | Verb::Template { .. } => Ok(Reply::Done),
        Verb::State => Ok(state(&container)),
        Verb::Start { launch } => start(&container, launch),
        Verb::Foreground { launch } => {
            refuse_running(&container)?;
            refuse_host_rootfs(&container, launch.host_rootfs)?;
            if launch.process_defaults {
                defaults::restore();
            }
            container.run(&strings(&launch.argv)?, launch.lxc_init)
        }
        Verb::Shutdown => end(&container, ends, Container::halt, Delivery::halt),
        Verb::Stop => end(&container, ends, Container::stop, Delivery::kill),
        Verb::Reboot => reboot(&container, ends),
        Verb::Freeze => running(&container, Container::freeze),
        Verb::Unfreeze => thaw::unfreeze(&container, ends),
        Verb::Wait { state } => Ok(wait(&container, ends, |now| now == *state)),
        Verb::WaitGone => {
            let init = match container.is_stopped() {
                true => 0,
                false => container.0.init_pid(),
            };
            let traces = Traces::find(&container.1, init);
            Ok(wait(&container, ends, |now| {
                now == b"STOPPED" && traces.gone()
            }))
        }
        Verb::Attach { attach } => {
            if container.is_stopped() {
                return Err(Failure::NotRunning);
            }
            attach::run(&container, attach, socket, ends)
        }
        Verb::Destroy => {
            refuse_running(&container)?;
            yes(container.destroy())
        }
        Verb::Hooks { hooks } => hooks::run(hooks),
        Verb::Clone { clone } => yes(container.clone_to(clone)?),
        Verb::CgroupSet { .. }
        | Verb::Interfaces
        | Verb::Addresses { .. }
        | Verb::AttachInterface { .. }
        | Verb::DetachInterface { .. }
        | Verb::AddDevice { .. }
        | Verb::RemoveDevice { .. }
        | Verb::Mount { .. }
        | Verb::Umount { .. } => {
            if container.is_stopped() {
                return Err(Failure::NotRunning);
            }
            live::run(&container, &request.verb)
        }
        Verb::Checkpoint { dir, stop, verbose } => {
            if container.is_stopped() {
                return Err(Failure::NotRunning);
            }
            yes(container.checkpoint(&c_string(dir)?, *stop, *verbose))
        }
        Verb::Resume { dir, verbose } => {
            refuse_running(&container)?;
            yes(container.resume(&c_string(dir)?, *verbose))
        }
    }
}

fn state(container: &Container) -> Reply {
    Reply::State {
        state: container.state().to_vec(),
    }
}

fn start(container: &Container, launch: &Launch) -> Result<Reply, Failure> {
    if !container.0.is_defined() {
        return Err(Failure::NotDefined);
    }
    refuse_running(container)?;
    refuse_host_rootfs(container, launch.host_rootfs)?;
    if launch.process_defaults {
        defaults::restore();
    }
    if !container.start(&strings(&launch.argv)?, launch.lxc_init) {
        // Two starts at once: the other one was faster.
        return Err(match container.state() {
            state @ (b"STARTING" | b"RUNNING" | b"FROZEN") => Failure::Running {
                state: state.to_vec(),
            },
            _ => Failure::Call { code: 0 },
        });
    }
    // liblxc has waited until init was executed. Init may have ended since; that does not make the
    // start a failure.
    Ok(Reply::Done)
}

/// Refuses a start, after all changes, if init would run on this machine's own root file system:
/// without a path, or with the path `/`.
fn refuse_host_rootfs(container: &Container, allowed: bool) -> Result<(), Failure> {
    let rootfs = container
        .0
        .config_item(c"lxc.rootfs.path")
        .unwrap_or_default();
    let file = |path| {
        std::fs::metadata(path)
            .map(|meta| (meta.dev(), meta.ino()))
            .ok()
    };
    let is_root = || {
        let found = file(path(&rootfs));
        found.is_some() && found == file(std::path::Path::new("/"))
    };
    if !allowed && (rootfs.is_empty() || is_root()) {
        return Err(Failure::HostRootfs { path: rootfs });
    }
    Ok(())
}

/// Ends a running container by `verb` and waits until nothing of it is left.
fn end(
    container: &Container,
    ends: Instant,
    verb: fn(&Container) -> bool,
    delivery: fn(&Container, i32) -> Delivery,
) -> Result<Reply, Failure> {
    if container.is_stopped() {
        return Err(Failure::NotRunning);
    }
    // Afterwards it would not be possible to find its monitor and cgroups.
    let init = container.0.init_pid();
    let traces = Traces::find(&container.1, init);
    let mut delivery = delivery(container, init);
    if !verb(container) && !container.is_stopped() {
        return Err(Failure::Call { code: 0 });
    }
    // The end of its processes is noticed at once, and without asking the monitor, which is busy now. The pause only
    // delays a repeated signal, and grows so that many containers that stop together do not take the processor.
    let mut pause = POLL;
    loop {
        if traces.gone() && container.is_stopped() {
            return Ok(Reply::Done);
        }
        let left = ends.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(Reply::TimedOut {
                state: container.state().to_vec(),
            });
        }
        if delivery.is_due_again() && container.state() == b"RUNNING" {
            // Its result does not matter: the next check shows the state.
            verb(container);
        }
        traces.wait(pause.min(left));
        pause = (pause * 2).min(25 * POLL);
    }
}

fn reboot(container: &Container, ends: Instant) -> Result<Reply, Failure> {
    if container.is_stopped() {
        return Err(Failure::NotRunning);
    }
    let init = container.0.init_pid();
    if init <= 0 {
        return Err(Failure::NotRunning);
    }
    let monitor = parent(init);
    let mut delivery = Delivery::reboot(container, init);
    if !container.reboot() {
        return Err(Failure::Call { code: 0 });
    }
    // When a container reboots, the monitor accepts connections between the two inits and never
    // answers them. /proc shows when it can be asked again.
    let settled = || match monitor {
        Some(monitor) => !lives(init) && (has_child(monitor) || !lives(monitor)),
        None => !lives(init),
    };
    while !settled() {
        let left = ends.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(Reply::TimedOut {
                state: if lives(init) {
                    b"RUNNING".to_vec()
                } else {
                    b"STARTING".to_vec()
                },
            });
        }
        if lives(init) && delivery.is_due_again() {
            container.reboot();
        }
        std::thread::sleep(POLL.min(left));
    }
    Ok(wait(container, ends, |now| {
        let next = container.0.init_pid();
        now == b"RUNNING" && next > 0 && next != init
    }))
}

fn wait(container: &Container, ends: Instant, mut reached: impl FnMut(&[u8]) -> bool) -> Reply {
    loop {
        let state = container.state();
        if reached(state) {
            return Reply::Done;
        }
        let left = ends.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Reply::TimedOut {
                state: state.to_vec(),
            };
        }
        std::thread::sleep(POLL.min(left));
    }
}

fn create(container: &Container, socket: &UnixStream) -> Result<Reply, Failure> {
    // The template program inherits the socket, the log, and the file of this program. Another
    // program may execute it, and /proc/self/exe would be that one.
    let itself = std::fs::File::open("/proc/self/exe").map_err(internal)?;
    // SAFETY: the library put the log at this number, and nothing here closes it.
    let log = unsafe { BorrowedFd::borrow_raw(wire::LOG) };
    for inherited in [socket.as_fd(), log, itself.as_fd()] {
        os::keep_on_exec(inherited);
    }
    let itself = c_string(format!("/proc/self/fd/{}", itself.as_raw_fd()).as_bytes())?;
    yes(container.create(&itself))
}

fn running(container: &Container, verb: fn(&Container) -> bool) -> Result<Reply, Failure> {
    if container.is_stopped() {
        return Err(Failure::NotRunning);
    }
    yes(verb(container))
}

fn refuse_running(container: &Container) -> Result<(), Failure> {
    match container.state() {
        b"STOPPED" => Ok(()),
        state => Err(Failure::Running {
            state: state.to_vec(),
        }),
    }
}

fn yes(answer: bool) -> Result<Reply, Failure> {
    if answer {
        Ok(Reply::Done)
    } else {
        Err(Failure::Call { code: 0 })
    }
}

/// Zero means success, as in most calls that return a number.
fn zero(code: i32) -> Result<Reply, Failure> {
    if code == 0 {
        Ok(Reply::Done)
    } else {
        Err(Failure::Call { code })
    }
}

fn internal(what: impl ToString) -> Failure {
    Failure::Internal {
        text: what.to_string().into_bytes(),
    }
}

fn c_string(bytes: &[u8]) -> Result<CString, Failure> {
    CString::new(bytes).map_err(|_| internal("a NUL byte in an argument"))
}

fn strings(list: &[Vec<u8>]) -> Result<Vec<CString>, Failure> {
    list.iter().map(|item| c_string(item)).collect()
}

fn optional(bytes: &Option<Vec<u8>>) -> Result<Option<CString>, Failure> {
    bytes.as_deref().map(c_string).transpose()
}

/// The pointer to an optional string; null if there is none.
fn pointer(string: &Option<CString>) -> *mut std::ffi::c_char {
    string
        .as_ref()
        .map_or(std::ptr::null_mut(), |string| string.as_ptr().cast_mut())
}

/// An array of C strings that ends in a null pointer.
fn pointers(strings: &[CString]) -> Vec<*mut std::ffi::c_char> {
    strings
        .iter()
        .map(|string| string.as_ptr().cast_mut())
        .chain([std::ptr::null_mut()])
        .collect()
}

fn path(bytes: &[u8]) -> &std::path::Path {
    std::path::Path::new(OsStr::from_bytes(bytes))
}
