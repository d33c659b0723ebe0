//! Queries and changes of a running container.

use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::client::Client;
use crate::container::Container;
use crate::ended::{Ended, run};
use crate::error::{Error, ErrorKind, Result};
use crate::log::LogLine;
use crate::runner::GRACE;
use crate::state::{Outcome, Unknown};
use crate::wire::{self, Reply, Verb};

impl Container {
    /// Sends init its reboot signal (`lxc.signal.reboot`) and waits until a new
    /// init runs under the same monitor. An init that was just started may not
    /// handle the signal yet, so it is sent again when init is ready.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`] (liblxc reports success then),
    /// [`ErrorKind::Refused`].
    #[doc(alias = "reboot2")]
    pub fn reboot(&self, deadline: Duration) -> Result<Outcome> {
        self.simple("reboot", Verb::Reboot, deadline)
    }

    /// A configuration item of the running container, which may differ from the
    /// file; `None` if it is not set. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`].
    #[doc(alias = "get_running_config_item")]
    pub fn running_config_item(&self, key: &str) -> Result<Option<OsString>> {
        const CALL: &str = "running_config_item";
        let key = self.key(CALL, key)?;
        let value = self.client(CALL).running()?.running_config_item(&key);
        Ok(value
            .filter(|value| !value.is_empty())
            .map(OsString::from_vec))
    }

    /// The content of a file in the container's cgroup without the last
    /// newline, e.g. of `memory.current`. Names differ between the versions of
    /// cgroups. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::NoCgroupItem`] if the
    /// container's cgroup has no such file: missing controller, a name from the
    /// other version, or no cgroups at all.
    #[doc(alias = "get_cgroup_item")]
    pub fn cgroup_item(&self, key: &str) -> Result<OsString> {
        const CALL: &str = "cgroup_item";
        let name = self.key(CALL, key)?;
        let Some(mut value) = self.client(CALL).running()?.cgroup_item(&name) else {
            let detail = format!("its cgroup has no {key}");
            return Err(self.error(CALL, ErrorKind::NoCgroupItem, detail));
        };
        value.truncate(value.trim_ascii_end().len());
        Ok(OsString::from_vec(value))
    }

    /// Writes to a file in the container's cgroup. Lasts until the container
    /// stops.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::NoCgroupItem`];
    /// [`ErrorKind::Refused`] if the kernel does not accept the value.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// app.set_cgroup_item("memory.max", "128M", Duration::from_secs(10))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-cgroup")]
    pub fn set_cgroup_item(
        &self,
        key: &str,
        value: impl AsRef<OsStr>,
        deadline: Duration,
    ) -> Result<Outcome> {
        const CALL: &str = "set_cgroup_item";
        let (begun, name) = (Instant::now(), self.key(CALL, key)?);
        let verb = Verb::CgroupSet {
            key: key.as_bytes().to_vec(),
            value: value.as_ref().as_bytes().to_vec(),
        };
        let set = self.simple(CALL, verb, deadline);
        // Reading distinguishes a missing file from a refused value; a few files can only be
        // written.
        let is_missing = || {
            let left = deadline.saturating_sub(begun.elapsed()).max(GRACE);
            let read = move |client: &Client| Ok(client.running()?.cgroup_item(&name));
            matches!(
                self.client(CALL).within("state", left, read),
                Ok(Some(None))
            )
        };
        set.map_err(|error| match error.kind() {
            ErrorKind::Refused => match is_missing() {
                true => error.with_kind(ErrorKind::NoCgroupItem).with_effect(false),
                false => error.with_effect(false),
            },
            _ => error,
        })
    }

    /// The network devices inside the container, `lo` included.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`], [`ErrorKind::Refused`].
    #[doc(alias = "get_interfaces")]
    pub fn interfaces(&self, deadline: Duration) -> Result<Outcome<Vec<String>>> {
        let list = self.listed("interfaces", Verb::Interfaces, deadline)?;
        let text = |name: &Vec<u8>| String::from_utf8_lossy(name).into_owned();
        Ok(map(list, |list| list.iter().map(text).collect()))
    }

    /// The addresses of the container, or of one of its network devices: all
    /// IPv4 addresses, and IPv6 addresses with global scope. Those of the
    /// loopback device are only included if it is named.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`], [`ErrorKind::InvalidInput`], [`ErrorKind::Refused`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// for address in app.addresses(Some("eth0"), Duration::from_secs(10))?.done()? {
    ///     println!("{address}");
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-info --ips")]
    #[doc(alias = "get_ips")]
    pub fn addresses(
        &self,
        interface: Option<&str>,
        deadline: Duration,
    ) -> Result<Outcome<Vec<IpAddr>>> {
        const CALL: &str = "addresses";
        let verb = Verb::Addresses {
            interface: interface.map(|name| self.name_of(CALL, name)).transpose()?,
            family: None,
            scope: 0,
        };
        let list = self.listed(CALL, verb, deadline)?;
        Ok(map(list, |list| {
            list.iter().filter_map(|text| address(text)).collect()
        }))
    }

    /// Moves a network device of the host into the container, with the name
    /// `inside` or its current one.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Refused`], e.g. because there is
    /// no such device.
    pub fn attach_interface(
        &self,
        device: &str,
        inside: Option<&str>,
        deadline: Duration,
    ) -> Result<Outcome> {
        const CALL: &str = "attach_interface";
        let verb = Verb::AttachInterface {
            device: self.name_of(CALL, device)?,
            inside: inside.map(|name| self.name_of(CALL, name)).transpose()?,
        };
        self.simple(CALL, verb, deadline)
    }

    /// Moves a network device of the container to the host, with the name
    /// `outside` or its current one. Otherwise the device is removed, or
    /// returns to the host, when the container stops.
    ///
    /// # Errors
    ///
    /// As [`Container::attach_interface`].
    pub fn detach_interface(
        &self,
        device: &str,
        outside: Option<&str>,
        deadline: Duration,
    ) -> Result<Outcome> {
        const CALL: &str = "detach_interface";
        let verb = Verb::DetachInterface {
            device: self.name_of(CALL, device)?,
            outside: outside.map(|name| self.name_of(CALL, name)).transpose()?,
        };
        self.simple(CALL, verb, deadline)
    }

    /// Creates a device node inside the container, with the path and numbers
    /// that it has on the host, and allows its cgroup to use it, beside the devices that it could use before. It disappears
    /// when the container stops.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::InvalidInput`] if it is not a
    /// device; [`ErrorKind::Refused`], e.g. if the kernel cannot filter devices
    /// of cgroups; the node exists then but cannot be used.
    ///
    /// # Privileges
    ///
    /// Root.
    #[doc(alias = "add_device_node")]
    pub fn add_device(&self, device: impl AsRef<Path>, deadline: Duration) -> Result<Outcome> {
        const CALL: &str = "add_device";
        let device = self.device(CALL, device.as_ref())?;
        self.simple(CALL, Verb::AddDevice { device }, deadline)
    }

    /// Removes a device node and forbids its use.
    ///
    /// # Errors
    ///
    /// As [`Container::add_device`].
    #[doc(alias = "remove_device_node")]
    pub fn remove_device(&self, device: impl AsRef<Path>, deadline: Duration) -> Result<Outcome> {
        const CALL: &str = "remove_device";
        let device = self.device(CALL, device.as_ref())?;
        self.simple(CALL, Verb::RemoveDevice { device }, deadline)
    }

    /// Mounts something into the running container. The host's root mount must
    /// be shared, which is systemd's default.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Unsupported`] if the container
    /// is not configured to share a directory with the host (`lxc.mount.auto =
    /// shmounts:…`); [`ErrorKind::InvalidInput`] for flags that a bind mount cannot have; [`ErrorKind::Io`];
    /// [`ErrorKind::Refused`].
    pub fn mount(&self, mount: &Mount, deadline: Duration) -> Result<Outcome> {
        const CALL: &str = "mount";
        let attributes = mount.bind_attributes().map_err(|flags| {
            let detail = format!(
                "a bind mount cannot have the flags {flags:#x}: mount its source with them"
            );
            self.error(CALL, ErrorKind::InvalidInput, detail)
        })?;
        // liblxc would unmount them on the host, and leave the container without them.
        let below = mount.mount_below();
        if let Some(below) = below.map_err(|e| Error::io(CALL, "the mounts cannot be listed", e))? {
            let detail = format!(
                "a recursive bind mount cannot include {}: bind each mount by itself",
                below.display()
            );
            return Err(self.error(CALL, ErrorKind::Unsupported, detail));
        }
        let verb = Verb::Mount {
            attributes,
            mount: wire::Mount {
                // The helper changes its namespace, and with it its working directory.
                source: mount
                    .source
                    .as_deref()
                    .map(|source| {
                        self.bytes(
                            CALL,
                            std::path::absolute(source).as_deref().unwrap_or(source),
                        )
                    })
                    .transpose()?,
                target: self.bytes(CALL, &mount.target)?,
                kind: mount
                    .kind
                    .as_deref()
                    .map(|kind| self.bytes(CALL, kind))
                    .transpose()?,
                flags: mount.flags,
                data: mount
                    .data
                    .as_deref()
                    .map(|data| self.bytes(CALL, data))
                    .transpose()?,
            },
        };
        let mounted = self.simple(CALL, verb, deadline);
        mounted.map_err(|error| self.needs_sharing(error))
    }

    /// Unmounts something in the running container; `flags` as for umount2(2).
    ///
    /// # Errors
    ///
    /// As [`Container::mount`].
    #[doc(alias = "umount")]
    pub fn unmount(
        &self,
        target: impl AsRef<Path>,
        flags: u64,
        deadline: Duration,
    ) -> Result<Outcome> {
        const CALL: &str = "unmount";
        let target = self.bytes(CALL, target.as_ref())?;
        let unmounted = self.simple(CALL, Verb::Umount { target, flags }, deadline);
        unmounted.map_err(|error| self.needs_sharing(error))
    }

    /// The descriptor for decisions about system calls, if the container's
    /// seccomp profile requests them. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Unsupported`] without such a
    /// profile, or if liblxc or the kernel does not support it.
    #[doc(alias = "seccomp_notify_fd_active")]
    pub fn seccomp_notify_fd(&self) -> Result<OwnedFd> {
        const CALL: &str = "seccomp_notify_fd";
        let fd = self.client(CALL).running()?.seccomp_notify_fd_active();
        self.descriptor(CALL, fd)
    }

    /// The container's devpts, for creating a terminal in it. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Unsupported`] if there is none
    /// (`lxc.pty.max` is not set).
    pub fn devpts_fd(&self) -> Result<OwnedFd> {
        const CALL: &str = "devpts_fd";
        let fd = self.client(CALL).running()?.devpts_fd();
        self.descriptor(CALL, fd)
    }

    /// Whether this process may use the container's monitor. Also true if the
    /// container does not run.
    #[must_use]
    pub fn may_control(&self) -> bool {
        let monitor = self.client("may_control").connect();
        monitor.is_ok_and(|(monitor, _)| monitor.may_control())
    }

    /// Opens a terminal of the running container: `number` 0 is the console, 1
    /// and higher are those of `lxc.tty.max`; `None` means the first free one.
    /// Dropping the value releases the terminal. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Refused`] if it is in use, or
    /// does not exist.
    #[doc(alias = "console_getfd")]
    pub fn console(&self, number: Option<u32>) -> Result<Console> {
        const CALL: &str = "console";
        let monitor = self.client(CALL).running()?;
        let wanted = number.map_or(-1, |number| i32::try_from(number).unwrap_or(i32::MAX));
        let Some((connection, terminal, number)) = monitor.console_getfd(wanted) else {
            let detail = match number {
                Some(number) => format!("terminal {number} is taken or not there"),
                None => "no terminal is free".to_owned(),
            };
            return Err(self.error(CALL, ErrorKind::Refused, detail));
        };
        let connection = self.descriptor(CALL, Ok(connection))?;
        let terminal = self.descriptor(CALL, Ok(terminal))?;
        Ok(Console {
            number: u32::try_from(number).unwrap_or(0),
            terminal: terminal.into(),
            _connection: connection,
        })
    }

    /// The console output that is still in its ring buffer
    /// (`lxc.console.buffer.size`), at most `most` bytes. What was read is
    /// removed from the buffer; with `clear` also the rest. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Unsupported`] if the container
    /// has no ring buffer; [`ErrorKind::Io`] with liblxc's errno.
    pub fn console_log(&self, most: u64, clear: bool) -> Result<Vec<u8>> {
        const CALL: &str = "console_log";
        let read = self.client(CALL).running()?.console_log(most, clear);
        read.or_else(|code| match -code {
            libc::ENODATA => Ok(Vec::new()),
            libc::EFAULT | libc::ENOENT => {
                let detail = "it keeps no console log: lxc.console.buffer.size is not set";
                Err(self.error(CALL, ErrorKind::Unsupported, detail))
            }
            errno => {
                let error = io::Error::from_raw_os_error(errno);
                Err(self.io(CALL, "liblxc gives no console log", error))
            }
        })
    }

    /// Distinguishes a refusal from a missing shared directory. The item
    /// `lxc.mount.auto` does not show it, but the text of the configuration
    /// does, unless it is in an included file.
    fn needs_sharing(&self, error: Error) -> Error {
        let text = self.config_text().unwrap_or_default();
        let shares = text.windows(9).any(|part| part == b"shmounts:");
        if error.kind() != ErrorKind::Refused || shares {
            return error;
        }
        let mut error = error.with_kind(ErrorKind::Unsupported).with_effect(false);
        error.add_detail("it has no lxc.mount.auto = shmounts:PATH");
        error
    }

    fn descriptor(&self, call: &'static str, fd: io::Result<OwnedFd>) -> Result<OwnedFd> {
        let fd = fd.map_err(|error| {
            self.error(call, ErrorKind::Unsupported, "liblxc gives no descriptor")
                .os(error)
        })?;
        let flag = nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC);
        nix::fcntl::fcntl(&fd, flag)
            .map_err(|error| self.io(call, "F_SETFD failed", error.into()))?;
        Ok(fd)
    }

    fn listed(
        &self,
        name: &'static str,
        verb: Verb,
        deadline: Duration,
    ) -> Result<Outcome<Vec<Vec<u8>>>> {
        let call = self.call(name, verb, deadline);
        match run(&call)? {
            // liblxc returns the same for "none" and "failed"; its log shows
            // the difference.
            Ended::Reply(Reply::List { list }, log)
                if list.is_empty() && log.iter().any(LogLine::is_cause) =>
            {
                Err(call
                    .error(ErrorKind::Refused, "the query failed in liblxc")
                    .with_log(log))
            }
            Ended::Reply(Reply::List { list }, _) => Ok(Outcome::Done(list)),
            ended => self.outcome(&call, ended),
        }
    }

    /// The name of a network device.
    fn name_of(&self, call: &'static str, name: &str) -> Result<Vec<u8>> {
        let fits = !name.is_empty()
            && name.len() < libc::IFNAMSIZ
            && !name.contains(|c: char| c == '/' || c.is_whitespace() || c.is_control());
        if fits {
            return Ok(name.as_bytes().to_vec());
        }
        let detail = format!("{name:?} cannot be a network device");
        Err(self.error(call, ErrorKind::InvalidInput, detail))
    }

    fn bytes(&self, call: &'static str, text: impl AsRef<OsStr>) -> Result<Vec<u8>> {
        let text = text.as_ref();
        match CString::new(text.as_bytes()) {
            Ok(text) => Ok(text.into_bytes()),
            Err(_) => {
                let detail = format!("{text:?} has a NUL byte in it");
                Err(self.error(call, ErrorKind::InvalidInput, detail))
            }
        }
    }

    fn device(&self, call: &'static str, path: &Path) -> Result<Vec<u8>> {
        use std::os::unix::fs::FileTypeExt;
        let kind = std::fs::metadata(path).map(|meta| meta.file_type());
        match kind {
            Ok(kind) if kind.is_char_device() || kind.is_block_device() => self.bytes(call, path),
            Ok(_) => {
                let detail = format!("{} is not a device", path.display());
                Err(self.error(call, ErrorKind::InvalidInput, detail))
            }
            Err(error) => {
                let detail = format!("{} cannot be examined", path.display());
                Err(self.error(call, ErrorKind::InvalidInput, detail).os(error))
            }
        }
    }
}

/// A mount for a running container.
#[derive(Clone, Debug)]
#[must_use]
pub struct Mount {
    source: Option<PathBuf>,
    target: PathBuf,
    kind: Option<OsString>,
    flags: u64,
    data: Option<OsString>,
}

impl Mount {
    /// A file or directory of the host, at a path in the container.
    pub fn bind(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Self {
        Self {
            source: Some(source.into()),
            target: target.into(),
            kind: None,
            flags: libc::MS_BIND,
            data: None,
        }
    }

    /// A new file system of type `kind`, e.g. `tmpfs`, at a path in the
    /// container.
    pub fn new(kind: impl Into<OsString>, target: impl Into<PathBuf>) -> Self {
        Self {
            source: None,
            target: target.into(),
            kind: Some(kind.into()),
            flags: 0,
            data: None,
        }
    }

    /// The `MOUNT_ATTR_*` flags that a bind mount needs, or the flags that it cannot have.
    fn bind_attributes(&self) -> Result<u64, u64> {
        const MS_NOSYMFOLLOW: u64 = 0x100;
        const ATTRIBUTES: [(u64, u64); 7] = [
            (libc::MS_RDONLY, libc::MOUNT_ATTR_RDONLY),
            (libc::MS_NOSUID, libc::MOUNT_ATTR_NOSUID),
            (libc::MS_NODEV, libc::MOUNT_ATTR_NODEV),
            (libc::MS_NOEXEC, libc::MOUNT_ATTR_NOEXEC),
            (libc::MS_NOATIME, libc::MOUNT_ATTR_NOATIME),
            (libc::MS_NODIRATIME, libc::MOUNT_ATTR_NODIRATIME),
            (MS_NOSYMFOLLOW, libc::MOUNT_ATTR_NOSYMFOLLOW),
        ];
        if self.flags & libc::MS_BIND == 0 {
            return Ok(0);
        }
        let mut rest = self.flags & !(libc::MS_BIND | libc::MS_REC | libc::MS_SILENT);
        let mut attributes = 0;
        for (flag, attribute) in ATTRIBUTES {
            attributes |= if rest & flag == 0 { 0 } else { attribute };
            rest &= !flag;
        }
        if rest == 0 { Ok(attributes) } else { Err(rest) }
    }

    /// A mount below the source of a recursive bind mount.
    fn mount_below(&self) -> std::io::Result<Option<PathBuf>> {
        const RECURSIVE: u64 = libc::MS_BIND | libc::MS_REC;
        let source = self
            .source
            .as_ref()
            .filter(|_| self.flags & RECURSIVE == RECURSIVE);
        let Some(source) = source.and_then(|source| source.canonicalize().ok()) else {
            return Ok(None);
        };
        let mut points = crate::mount_table::mount_points()?.into_iter();
        Ok(points.find(|point| point.starts_with(&source) && *point != source))
    }

    /// Adds flags of mount(2). Since Linux 5.12, a bind mount takes `MS_RDONLY`, `MS_NOSUID`, `MS_NODEV`, `MS_NOEXEC`,
    /// `MS_NOATIME`, `MS_NODIRATIME` and `MS_NOSYMFOLLOW`. With `MS_REC`, it is refused if there are mounts below its source.
    pub fn flags(mut self, flags: u64) -> Self {
        self.flags |= flags;
        self
    }

    /// Options for the file system.
    pub fn data(mut self, data: impl Into<OsString>) -> Self {
        self.data = Some(data.into());
        self
    }
}

/// A terminal of a running container.
///
/// Reading returns the output; writing is input. Dropping it releases the
/// terminal.
#[derive(Debug)]
#[must_use = "dropping this gives the terminal back"]
pub struct Console {
    number: u32,
    terminal: std::fs::File,
    /// When this is closed, the monitor releases the terminal.
    _connection: OwnedFd,
}

impl Console {
    /// Its number; 0 is the console.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }
}

impl io::Read for Console {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.terminal.read(buffer)
    }
}

impl io::Write for Console {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.terminal.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.terminal.flush()
    }
}

impl std::os::fd::AsFd for Console {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.terminal.as_fd()
    }
}

fn map<T, U>(outcome: Outcome<T>, with: impl FnOnce(T) -> U) -> Outcome<U> {
    match outcome {
        Outcome::Done(value) => Outcome::Done(with(value)),
        Outcome::Unknown(unknown) => Outcome::<U>::Unknown(Unknown { ..unknown }),
    }
}

/// liblxc writes addresses as text.
fn address(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?;
    let v4 = text.parse::<Ipv4Addr>().map(IpAddr::V4);
    v4.or_else(|_| text.parse::<Ipv6Addr>().map(IpAddr::V6))
        .ok()
}
