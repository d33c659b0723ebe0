//! An owned `struct lxc_container` of liblxc.
#![allow(unsafe_code, reason = "calls the members of the C object")]
#![allow(dead_code, reason = "the library and its helper use different members")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::fmt;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::ptr::{self, NonNull};

use super::bindings::{lxc_console_log, lxc_container, lxc_log};
use super::call;
use super::library::{Library, Version};

/// A reference to a container object.
pub(crate) struct Object {
    pub(crate) library: Library,
    // Invariant: came from `lxc_container_new`, and we own one reference.
    raw: NonNull<lxc_container>,
}

// SAFETY: the object is a heap allocation. liblxc's only state per thread is the configuration for
// log lines; every member sets it on entry and resets it before returning, so the object does not
// depend on a thread. Not `Sync`: two threads would share an unlocked configuration.
unsafe impl Send for Object {}

impl Drop for Object {
    fn drop(&mut self) {
        // SAFETY: by the invariant on `raw` we own this reference, and `self`
        // is gone after this, so the pointer is not used again.
        unsafe { (self.library.symbols.lxc_container_put)(self.raw.as_ptr()) };
    }
}

impl Object {
    /// `lxc_container_new`: loads the configuration if there is one. `None` means that it was
    /// rejected; liblxc then also prints a line on standard error.
    pub(crate) fn open(library: Library, name: &CStr, lxcpath: &CStr) -> Option<Self> {
        // SAFETY: two C strings, which the call copies.
        let raw = unsafe { (library.symbols.lxc_container_new)(name.as_ptr(), lxcpath.as_ptr()) };
        Some(Self {
            library,
            raw: NonNull::new(raw)?,
        })
    }

    /// Points to a valid object as long as `self` lives.
    pub(crate) fn as_ptr(&self) -> *mut lxc_container {
        self.raw.as_ptr()
    }

    pub(crate) fn is_defined(&self) -> bool {
        // SAFETY: takes the object alone.
        unsafe { call!(self, is_defined() else false) }
    }

    /// The state as text; empty if liblxc returns none.
    pub(crate) fn state(&self) -> &'static [u8] {
        // SAFETY: takes the object alone.
        let state = unsafe { call!(self, state() else ptr::null()) };
        if state.is_null() {
            return b"";
        }
        // SAFETY: not null, and a static string of a library that is never unloaded.
        unsafe { CStr::from_ptr(state) }.to_bytes()
    }

    /// -1 if the container does not run.
    pub(crate) fn init_pid(&self) -> i32 {
        // SAFETY: takes the object alone.
        unsafe { call!(self, init_pid() else -1) }
    }

    /// A new descriptor.
    pub(crate) fn init_pidfd(&self) -> io::Result<OwnedFd> {
        // SAFETY: takes the object alone.
        let fd = unsafe { call!(self, init_pidfd() else -1) };
        // SAFETY: a duplicate that the monitor sent.
        unsafe { owned(fd) }
    }

    /// As [`Self::init_pidfd`].
    pub(crate) fn devpts_fd(&self) -> io::Result<OwnedFd> {
        // SAFETY: takes the object alone.
        let fd = unsafe { call!(self, devpts_fd() else -1) };
        // SAFETY: a duplicate that the monitor sent.
        unsafe { owned(fd) }
    }

    /// As [`Self::init_pidfd`]. The function without `active` in its name returns no new
    /// descriptor: the object keeps it.
    pub(crate) fn seccomp_notify_fd_active(&self) -> io::Result<OwnedFd> {
        // SAFETY: takes the object alone.
        let fd = unsafe { call!(self, seccomp_notify_fd_active() else -1) };
        // SAFETY: a duplicate that the monitor sent.
        unsafe { owned(fd) }
    }

    /// liblxc's error number: after a start in the foreground it is the wait status of init,
    /// otherwise it has no meaning.
    pub(crate) fn error_num(&self) -> i32 {
        let raw = self.raw.as_ptr();
        // SAFETY: by the invariant on `raw` the object is alive, and this field comes before every
        // member that a version could lack.
        unsafe { (&raw const (*raw).error_num).read() }
    }

    /// Two new descriptors, for the connection and the terminal, and the number of the terminal.
    /// With `number` -1 the monitor chooses one.
    pub(crate) fn console_getfd(&self, mut number: i32) -> Option<(OwnedFd, OwnedFd, i32)> {
        let mut terminal = -1;
        // SAFETY: reads and writes two ints, both locals.
        let connection = unsafe { call!(self, console_getfd(&mut number, &mut terminal) else -1) };
        // SAFETY: liblxc opened the connection for the caller; closing it releases the terminal.
        let connection = unsafe { owned(connection) }.ok()?;
        // SAFETY: together with a connection, the monitor sends a duplicate of the terminal.
        let terminal = unsafe { owned(terminal) }.ok()?;
        Some((connection, terminal, number))
    }

    /// The console's ring buffer, or a negative errno. Reads at most `most` bytes, and then clears
    /// the buffer if requested.
    pub(crate) fn console_log(&self, most: u64, clear: bool) -> Result<Vec<u8>, i32> {
        let mut length = most;
        let mut log = lxc_console_log {
            clear,
            read: most > 0,
            read_max: &mut length,
            data: ptr::null_mut(),
        };
        // SAFETY: reads and writes one `lxc_console_log`; it and the length it points to are
        // locals.
        let code = unsafe { call!(self, console_log(&mut log) else -38) };
        if code < 0 {
            return Err(code);
        }
        if log.data.is_null() {
            return Ok(Vec::new());
        }
        let length = usize::try_from(length).unwrap_or(0);
        // SAFETY: not null; liblxc wrote `length` bytes there, without a NUL.
        let bytes = unsafe { std::slice::from_raw_parts(log.data.cast::<u8>(), length) }.to_vec();
        // SAFETY: liblxc allocated it for the caller; it was copied.
        unsafe { free(log.data) };
        Ok(bytes)
    }

    /// The monitor's value; `None` if it does not run or has none.
    pub(crate) fn running_config_item(&self, key: &CStr) -> Option<Vec<u8>> {
        let key = key.as_ptr();
        // SAFETY: reads a C string.
        let value = unsafe { call!(self, get_running_config_item(key) else ptr::null_mut()) };
        if value.is_null() {
            return None;
        }
        // SAFETY: not null, a C string allocated for the caller.
        let bytes = unsafe { CStr::from_ptr(value) }.to_bytes().to_vec();
        // SAFETY: liblxc allocated it for the caller; it was copied.
        unsafe { free(value) };
        Some(bytes)
    }

    /// A file of the container's cgroup, or `None`.
    pub(crate) fn cgroup_item(&self, key: &CStr) -> Option<Vec<u8>> {
        measured(|buffer| {
            let (text, room) = as_c(buffer);
            // SAFETY: reads a C string and writes at most `room` bytes of the buffer.
            unsafe { call!(self, get_cgroup_item(key.as_ptr(), text, room) else -1) }
        })
    }

    /// The parts of an item, one per line.
    pub(crate) fn keys(&self, key: Option<&CStr>) -> Option<Vec<u8>> {
        let key = key.map_or(ptr::null(), CStr::as_ptr);
        measured(|buffer| {
            let (text, room) = as_c(buffer);
            // SAFETY: reads a C string, or null for all, and writes at most
            // `room` bytes of the buffer.
            unsafe { call!(self, get_keys(key, text, room) else -1) }
        })
    }

    pub(crate) fn may_control(&self) -> bool {
        // SAFETY: takes the object alone.
        unsafe { call!(self, may_control() else false) }
    }

    pub(crate) fn set_config_item(&self, key: &CStr, value: &CStr) -> bool {
        // SAFETY: reads two C strings.
        unsafe { call!(self, set_config_item(key.as_ptr(), value.as_ptr()) else false) }
    }

    pub(crate) fn clear_config_item(&self, key: &CStr) -> bool {
        // SAFETY: reads a C string.
        unsafe { call!(self, clear_config_item(key.as_ptr()) else false) }
    }

    /// The value, empty if the key is not set; `None` if liblxc does not know the key.
    pub(crate) fn config_item(&self, key: &CStr) -> Option<Vec<u8>> {
        measured(|buffer| {
            let (text, room) = as_c(buffer);
            // SAFETY: reads a C string and writes at most `room` bytes of the buffer.
            unsafe { call!(self, get_config_item(key.as_ptr(), text, room) else -1) }
        })
    }

    /// Limits how long the monitor may take to answer, in seconds; `None` if the running library
    /// lacks the member.
    pub(crate) fn set_timeout(&self, seconds: i32) -> Option<bool> {
        // There is no API extension to check for, and reading the member from an older library's
        // object would read past the object.
        (self.library.version
            >= Version {
                major: 6,
                minor: 0,
                micro: 0,
            })
        // SAFETY: takes a number; the library's version, checked above, has the member.
        .then(|| unsafe { call!(newer self, set_timeout(seconds) else false) })
    }

    /// Changes the lxcpath, and with it the monitor that is addressed. Loads nothing.
    pub(crate) fn set_config_path(&self, lxcpath: &CStr) -> bool {
        // SAFETY: reads a C string, which the call copies.
        unsafe { call!(self, set_config_path(lxcpath.as_ptr()) else false) }
    }

    /// Loads `file` as a configuration, on top of the current one.
    pub(crate) fn load_config(&self, file: &CStr) -> bool {
        // SAFETY: reads a C string.
        unsafe { call!(self, load_config(file.as_ptr()) else false) }
    }
}

/// Calls for the length first, then for the text. The length does not include the NUL after the
/// text. If the text has grown in between, the call is repeated, because liblxc silently truncates
/// it to the buffer.
fn measured(call: impl Fn(&mut [u8]) -> c_int) -> Option<Vec<u8>> {
    let mut length = usize::try_from(call(&mut [])).ok()?;
    loop {
        let mut buffer = vec![0_u8; length + 1];
        let stored = usize::try_from(call(&mut buffer)).ok()?;
        if stored <= length {
            buffer.truncate(stored);
            return Some(buffer);
        }
        length = stored;
    }
}

/// A buffer and its length; null and zero for an empty one, which asks liblxc only for the length.
fn as_c(buffer: &mut [u8]) -> (*mut c_char, c_int) {
    if buffer.is_empty() {
        return (ptr::null_mut(), 0);
    }
    // If it is longer, only a part is used.
    let room = c_int::try_from(buffer.len()).unwrap_or(c_int::MAX);
    (buffer.as_mut_ptr().cast(), room)
}

/// Takes ownership of a descriptor from liblxc; a negative number is an errno.
///
/// # Safety
///
/// If it is not negative, it is open and has no other owner: liblxc does not use it any more.
unsafe fn owned(fd: c_int) -> io::Result<OwnedFd> {
    if fd < 0 {
        return Err(io::Error::from_raw_os_error(fd.saturating_neg()));
    }
    // SAFETY: by the caller's promise.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Frees what liblxc allocated.
///
/// # Safety
///
/// It is null, or was allocated by the C library and is not used afterwards.
pub(crate) unsafe fn free<T>(memory: *mut T) {
    unsafe extern "C" {
        fn free(memory: *mut c_void);
    }
    // SAFETY: by the caller's promise.
    unsafe { free(memory.cast()) };
}

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Object")
            .field("raw", &self.raw)
            .finish_non_exhaustive()
    }
}

impl Library {
    /// Whether the library's table has a configuration item with exactly this name (`lxc.net`
    /// exists, `lxc.net.0.type` does not).
    pub(crate) fn knows_item(&self, key: &CStr) -> bool {
        // SAFETY: reads a C string.
        unsafe { (self.symbols.lxc_config_item_is_supported)(key.as_ptr()) }
    }

    pub(crate) fn has_api_extension(&self, name: &CStr) -> bool {
        // SAFETY: reads a C string.
        unsafe { (self.symbols.lxc_has_api_extension)(name.as_ptr()) }
    }

    /// A value of the system's lxc.conf.
    pub(crate) fn global_item(&self, key: &CStr) -> Option<Vec<u8>> {
        // SAFETY: reads a C string.
        let value = unsafe { (self.symbols.lxc_get_global_config_item)(key.as_ptr()) };
        // SAFETY: checked not to be null; a string that the library keeps, copied at once.
        (!value.is_null()).then(|| unsafe { CStr::from_ptr(value) }.to_bytes().to_vec())
    }

    /// Makes liblxc log to `file` only, in this whole process.
    pub(crate) fn log_to(&self, file: &CStr) {
        let mut log = lxc_log {
            name: ptr::null(),
            lxcpath: ptr::null(),
            file: file.as_ptr(),
            level: c"INFO".as_ptr(),
            prefix: c"lxc-rs".as_ptr(),
            quiet: true,
        };
        // SAFETY: the struct and its strings live during the call, which copies them. If it fails,
        // there are no log lines, and the call continues.
        unsafe { (self.symbols.lxc_log_init)(&mut log) };
    }
}
