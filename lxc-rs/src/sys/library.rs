//! The loaded liblxc: its functions, its file and its version.
#![allow(unsafe_code, reason = "calls the dynamic linker and lxc_get_version")]
#![allow(
    dead_code,
    reason = "the library is linked or loaded; its helper always loads"
)]
#![allow(
    unreachable_pub,
    reason = "`Version` is public in the library, not in its helper"
)]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fmt;
use std::mem;
use std::ptr::{self, NonNull};

use super::bindings;
use super::bindings::{lxc_container, lxc_log};

/// Oldest liblxc whose object layout these bindings describe.
pub(crate) const OLDEST: Version = Version {
    major: 4,
    minor: 0,
    micro: 5,
};

#[link(name = "dl")]
unsafe extern "C" {
    fn dlopen(file: *const c_char, flags: c_int) -> *mut c_void;
    fn dlsym(handle: *mut c_void, symbol: *const c_char) -> *mut c_void;
    fn dlerror() -> *mut c_char;
    fn dladdr(address: *const c_void, info: *mut DlInfo) -> c_int;
}

/// `RTLD_NOW`, dlfcn.h.
const RTLD_NOW: c_int = 2;
/// The name for the dynamic linker: the only soname that liblxc has had.
const SONAME: &CStr = c"liblxc.so.1";

/// `Dl_info`, dlfcn.h.
#[repr(C)]
struct DlInfo {
    file: *const c_char,
    base: *mut c_void,
    symbol: *const c_char,
    address: *mut c_void,
}

macro_rules! symbols {
    ($($name:ident: $type:ty),* $(,)?) => {
        /// The exported functions in use.
        // Invariant: the functions of one liblxc, which is never unloaded. The fields have the order of `NAMES`, in
        // which `load` fills them.
        #[derive(Clone, Copy)]
        #[repr(C)]
        pub(super) struct Symbols {
            $(pub(super) $name: $type,)*
        }

        // Checks the types above against the generated declarations.
        const _: () = { $(let _: $type = bindings::$name;)* };

        impl Symbols {
            /// The functions of the library this program was linked with.
            #[cfg(lxc_linked)]
            const fn linked() -> Self {
                Self { $($name: bindings::$name,)* }
            }

            /// The names of the functions, each with a NUL at its end.
            const NAMES: &[&str] = &[$(concat!(stringify!($name), "\0"),)*];
        }
    };
}

symbols! {
    lxc_container_new: unsafe extern "C" fn(*const c_char, *const c_char) -> *mut lxc_container,
    lxc_container_put: unsafe extern "C" fn(*mut lxc_container) -> c_int,
    lxc_get_version: unsafe extern "C" fn() -> *const c_char,
    lxc_get_global_config_item: unsafe extern "C" fn(*const c_char) -> *const c_char,
    lxc_config_item_is_supported: unsafe extern "C" fn(*const c_char) -> bool,
    lxc_has_api_extension: unsafe extern "C" fn(*const c_char) -> bool,
    lxc_log_init: unsafe extern "C" fn(*mut lxc_log) -> c_int,
}

impl Symbols {
    /// Looks every function up in a loaded library.
    ///
    /// # Safety
    ///
    /// `handle` came from dlopen and is never closed. The library is liblxc, so functions with these names have these
    /// types.
    unsafe fn load(handle: *mut c_void) -> Result<Self, LoadError> {
        let mut addresses = [NonNull::<c_void>::dangling(); Self::NAMES.len()];
        for (address, name) in addresses.iter_mut().zip(Self::NAMES) {
            // SAFETY: the handle is open, by the caller; the name ends in a NUL.
            let found = unsafe { dlsym(handle, name.as_ptr().cast()) };
            let Some(found) = NonNull::new(found) else {
                let name = name.trim_end_matches('\0');
                return Err(LoadError::Missing(last_error(name)));
            };
            *address = found;
        }
        // SAFETY: `Symbols` has a function for each name, in this order and without gaps (`repr(C)`; the compiler
        // compares the sizes). Each address is not null and, by the caller, that of the function with this name, whose
        // type is checked above. Function and data pointers have the same size wherever dlsym exists.
        let symbols =
            unsafe { mem::transmute::<[NonNull<c_void>; Self::NAMES.len()], Self>(addresses) };
        Ok(symbols)
    }
}

/// A liblxc with a supported version. Never unloaded: liblxc keeps state per process and per thread.
#[derive(Clone)]
pub(crate) struct Library {
    pub(super) symbols: Symbols,
    pub(crate) version: Version,
    /// The file it was loaded from, so that the helper loads the same one.
    pub(crate) file: CString,
}

impl Library {
    /// The liblxc of this process.
    #[cfg(lxc_linked)]
    pub(crate) fn open() -> Result<Self, LoadError> {
        Self::gate(Symbols::linked())
    }

    /// The liblxc of this process.
    #[cfg(not(lxc_linked))]
    pub(crate) fn open() -> Result<Self, LoadError> {
        // SAFETY: only liblxc has this soname.
        unsafe { Self::open_file(SONAME) }
    }

    /// Loads the library from `file`.
    ///
    /// # Safety
    ///
    /// If the library exists, it must be liblxc: its constructors are run, and its functions are called with liblxc's
    /// types.
    pub(crate) unsafe fn open_file(file: &CStr) -> Result<Self, LoadError> {
        // SAFETY: `file` is a C string; the constructors of liblxc have no effects that could be a problem here.
        let handle = unsafe { dlopen(file.as_ptr(), RTLD_NOW) };
        if handle.is_null() {
            return Err(LoadError::Missing(last_error("dlopen")));
        }
        // SAFETY: the handle was just made and is never closed; liblxc, by the caller.
        Self::gate(unsafe { Symbols::load(handle) }?)
    }

    fn gate(symbols: Symbols) -> Result<Self, LoadError> {
        // SAFETY: by the invariant on `Symbols` this is the function of liblxc, which takes nothing and
        // returns a static C string.
        let text = unsafe { CStr::from_ptr((symbols.lxc_get_version)()) }
            .to_string_lossy()
            .into_owned();
        let Some(version) = Version::parse(&text) else {
            return Err(LoadError::Version(text));
        };
        if version < OLDEST {
            return Err(LoadError::Version(text));
        }
        let file = file_of(symbols.lxc_get_version as *const c_void);
        Ok(Self {
            symbols,
            version,
            file,
        })
    }
}

impl fmt::Debug for Library {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Library")
            .field("version", &self.version)
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

/// The shared object that contains `address`; the soname if it cannot be found, e.g. in a statically linked program.
fn file_of(address: *const c_void) -> CString {
    let mut info = DlInfo {
        file: ptr::null(),
        base: ptr::null_mut(),
        symbol: ptr::null(),
        address: ptr::null_mut(),
    };
    // SAFETY: writes one `DlInfo` with the layout of dlfcn.h, and keeps nothing. The address is only compared, so any
    // value is allowed.
    let found = unsafe { dladdr(address, &mut info) };
    if found == 0 || info.file.is_null() {
        return SONAME.to_owned();
    }
    // SAFETY: not null, and a C string that lives as long as the object is loaded.
    let file = unsafe { CStr::from_ptr(info.file) };
    if file.to_bytes().windows(6).any(|part| part == b"liblxc") {
        file.to_owned()
    } else {
        SONAME.to_owned()
    }
}

fn last_error(what: &str) -> String {
    // SAFETY: returns null or a C string that stays valid until the next dl call of this thread.
    let message = unsafe { dlerror() };
    if message.is_null() {
        return format!("{what} failed");
    }
    // SAFETY: not null, see above, and copied before any other dl call.
    unsafe { CStr::from_ptr(message) }
        .to_string_lossy()
        .into_owned()
}

/// Why liblxc cannot be used.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// The dynamic linker's words.
    Missing(String),
    /// The version string of the library, which is older than [`OLDEST`] or invalid.
    Version(String),
}

/// A release of liblxc.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Version {
    /// First number.
    pub major: u32,
    /// Second number.
    pub minor: u32,
    /// Third number; 0 if there is none.
    pub micro: u32,
}

impl Version {
    /// Reads `6.0.4`, `6.0` or `6.0.0-devel`; `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+', '~']).next()?;
        let mut parts = numbers.split('.').map(str::parse);
        let version = Self {
            major: parts.next()?.ok()?,
            minor: parts.next()?.ok()?,
            micro: parts.next().unwrap_or(Ok(0)).ok()?,
        };
        Some(version)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.micro)
    }
}
