//! Loads kernel modules with their dependencies, and reads and sets parameters.

pub(crate) mod index;
pub(crate) mod modinfo;
mod options;
mod sysfs;

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bounded_read::Limit;
use nix::errno::Errno;

use self::index::{Index, normal};
use self::sysfs::directory;
use crate::Outcome;
use crate::error::{Error, ErrorKind, Result};
use crate::{host, sys};

const LOAD: &str = "load module";

/// Whether the module is loaded or part of the kernel image.
///
/// False while it is still being loaded or removed. Names can have `-` or `_`.
///
/// # Errors
///
/// [`ErrorKind::InvalidArgument`] for an invalid name.
pub fn is_loaded(name: &str) -> Result<bool> {
    let name = check_name("look for module", name)?;
    Ok(sysfs::runs(&name) || builtin(&name))
}

fn builtin(name: &str) -> bool {
    modules_directory()
        .ok()
        .and_then(|root| Index::open(&root).ok())
        .is_some_and(|i| i.is_builtin(name))
}

fn modules_directory() -> Result<PathBuf> {
    Ok(Path::new("/lib/modules").join(host::kernel_release()?))
}

/// The file that [`load`] would load; `None` if the running kernel has no such module file.
///
/// # Errors
///
/// As [`version`].
pub fn file(name: &str) -> Result<Option<PathBuf>> {
    let name = check_name("look for module", name)?;
    let files = Index::open(&modules_directory()?)?.files(&name)?;
    Ok(files.and_then(|mut files| files.pop()))
}

/// The version of a module: of the loaded one, or else of the file that would be loaded. `None` if
/// it has none, or if the file is compressed.
///
/// # Errors
///
/// [`ErrorKind::InvalidArgument`] for an invalid name; errors of reading the directory of modules.
pub fn version(name: &str) -> Result<Option<String>> {
    const OP: &str = "read version of";
    let name = check_name(OP, name)?;
    if let Ok(version) = sysfs::text(&directory(&name).join("version")) {
        return Ok(Some(version));
    }
    if is_loaded(&name)? {
        return Ok(None);
    }
    let Some(path) = &file(&name)? else {
        return Ok(None);
    };
    let bytes = bounded_read::read(path, Limit::KERNEL).map_err(Error::path(OP, path))?;
    let values = modinfo::values(&bytes, "version").unwrap_or_default();
    Ok(values
        .first()
        .map(|value| String::from_utf8_lossy(value).into_owned()))
}

/// Loads a module with the given parameters. Also loads its dependencies before it, and its soft
/// dependencies before and after it; it is not an error if one of the latter cannot be loaded.
///
/// For a module that is already loaded or part of the kernel image, the result is
/// [`Outcome::AlreadyThere`], and the parameters are not applied; see [`set_parameter`]. If the
/// module lacks a parameter, the kernel only writes a warning to its log.
///
/// `options` from `modprobe.d` and parameters on the kernel command line apply too; `parameters` override them.
/// Other directives of `modprobe.d` are ignored, and aliases are not resolved.
///
/// # Errors
///
/// [`ErrorKind::ModuleNotFound`] names the kernel release and the directory
/// that was searched. [`ErrorKind::Permission`];
/// [`ErrorKind::InvalidArgument`] if the module refuses a parameter or was
/// built for another kernel.
///
/// # Privileges
///
/// `CAP_SYS_MODULE`.
///
/// # Kernel support
///
/// Compressed module files: Linux 5.17, with `CONFIG_MODULE_DECOMPRESS`.
///
/// # Examples
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// node_ops::modules::load("drbd", &[("usermode_helper", "/bin/true")])?.done()?;
/// # Ok(())
/// # }
/// ```
#[doc(alias = "finit_module", alias = "modprobe")]
pub fn load(name: &str, parameters: &[(&str, &str)]) -> Result<Outcome> {
    let name = check_name(LOAD, name)?;
    let parameters = parameter_string(&name, parameters)?;
    // Before Linux 6.5 each of several callers makes the kernel read and prepare a copy of its own.
    static LOADS: Mutex<()> = Mutex::new(());
    let _alone = LOADS.lock().unwrap_or_else(PoisonError::into_inner);
    if is_loaded(&name)? {
        return Ok(Outcome::AlreadyThere);
    }
    let root = modules_directory()?;
    let index = Index::open(&root)?;
    let Some(files) = index.files(&name)? else {
        let release = host::kernel_release()?;
        let index = root.join("modules.dep");
        let text = format!(
            "kernel {release} has no module of this name: it is not in {}",
            if index.exists() {
                index.display()
            } else {
                root.display()
            }
        );
        return Err(Error::message(ErrorKind::ModuleNotFound, LOAD, name, text));
    };
    let around = index.soft_dependencies(&name);
    let soft = |names: &[String]| {
        for name in names {
            if let Ok(Some(files)) = index.files(name) {
                let _ = insert_all(name, &files, c"");
            }
        }
    };
    soft(&around.before);
    let outcome = insert_all(&name, &files, &parameters)?;
    soft(&around.after);
    Ok(outcome)
}

/// Loads the last of these files with the parameters, after the others.
fn insert_all(name: &str, files: &[PathBuf], parameters: &std::ffi::CStr) -> Result<Outcome> {
    let (last, needed) = files
        .split_last()
        .expect("the module itself is among its files");
    for file in needed {
        insert(name, file, c"")?.done()?;
    }
    insert(name, last, parameters)
}

/// Loads one file.
fn insert(name: &str, path: &Path, parameters: &std::ffi::CStr) -> Result<Outcome> {
    let shown = || format!("{name} ({})", path.display());
    let file = File::open(path).map_err(|error| Error::io(LOAD, shown(), error))?;
    let compressed = path.extension().is_some_and(|extension| extension != "ko");
    let flags = if compressed {
        sys::MODULE_INIT_COMPRESSED_FILE
    } else {
        0
    };
    let module = index::name_of(&path.to_string_lossy()).unwrap_or_default();
    let mut all = options::configured(Path::new("/"), &module);
    all.push(parameters.to_string_lossy().into_owned());
    let parameters = CString::new(all.join(" ")).expect("words with NUL were dropped");
    match sys::finit_module(file.as_fd(), &parameters, flags) {
        Ok(()) => Ok(Outcome::Done),
        // Already loaded, perhaps by another process just now.
        Err(Errno::EEXIST) => Ok(Outcome::AlreadyThere),
        Err(errno) => {
            let error = Error::os(LOAD, shown(), errno);
            Err(match errno {
                Errno::EPERM => {
                    error.with_text("needs CAP_SYS_MODULE, and loading must be enabled")
                }
                Errno::ENOEXEC => error
                    .with_kind(ErrorKind::InvalidArgument)
                    .with_text("not a module for this kernel; the kernel log says more"),
                Errno::EOPNOTSUPP if compressed => error
                    .with_kind(ErrorKind::Unsupported)
                    .with_text("the kernel cannot decompress modules; load it with modprobe, or list it in /etc/modules-load.d"),
                Errno::EINVAL if compressed => error
                    .with_kind(ErrorKind::Unsupported)
                    .with_text("a parameter is wrong, or the kernel cannot decompress modules"),
                Errno::EINVAL => error
                    .with_kind(ErrorKind::InvalidArgument)
                    .with_text("a parameter is wrong; the kernel log says which"),
                Errno::ENOENT => error
                    .with_kind(ErrorKind::InvalidArgument)
                    .with_text("a symbol or parameter is unknown; the kernel log says which"),
                Errno::ENOKEY | Errno::EKEYREJECTED => error
                    .with_kind(ErrorKind::Permission)
                    .with_text("this kernel loads signed modules only"),
                _ => error,
            })
        }
    }
}

/// Reads a parameter of a loaded module, without the trailing newline.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if the module is not loaded or has no such readable parameter.
pub fn parameter(module: &str, name: &str) -> Result<String> {
    const OP: &str = "read module parameter";
    let path = parameter_path(OP, module, name)?;
    sysfs::text(&path).map_err(|error| explain(OP, module, &path, error))
}

/// Changes a parameter of a loaded module.
///
/// # Errors
///
/// As [`parameter`]; [`ErrorKind::Permission`] also if the module does not allow changes.
pub fn set_parameter(module: &str, name: &str, value: &str) -> Result<()> {
    const OP: &str = "set module parameter";
    let path = parameter_path(OP, module, name)?;
    // Opened, not created: a missing parameter is an error.
    let mut file = fs::OpenOptions::new()
        .write(true)
        .open(&path)
        .map_err(|error| explain(OP, module, &path, error))?;
    io::Write::write_all(&mut file, value.as_bytes())
        .map_err(|error| explain(OP, module, &path, error))
}

fn parameter_path(op: &'static str, module: &str, name: &str) -> Result<PathBuf> {
    let module = check_name(op, module)?;
    let name = check_name(op, name)?;
    Ok(directory(&module).join("parameters").join(name))
}

fn explain(op: &'static str, module: &str, path: &Path, error: io::Error) -> Error {
    let missing = error.kind() == io::ErrorKind::NotFound;
    let error = Error::path(op, path)(error);
    if missing && !is_loaded(module).unwrap_or(true) {
        return error.with_text("the module is not loaded");
    }
    error
}

/// Names are used in paths and in a parameter string.
fn check_name(op: &'static str, name: &str) -> Result<String> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-');
    if name.is_empty() || name.len() > 63 || !name.bytes().all(allowed) {
        let text = "not a name: letters, digits, '_' and '-'";
        return Err(Error::message(ErrorKind::InvalidArgument, op, name, text));
    }
    Ok(normal(name))
}

/// The parameters in the kernel's format: separated by blanks, which need quotes inside a value.
fn parameter_string(module: &str, parameters: &[(&str, &str)]) -> Result<CString> {
    let mut line = String::new();
    for (name, value) in parameters {
        check_name(LOAD, name)?;
        if value.bytes().any(|b| matches!(b, b'"' | 0 | b'\n')) {
            let text = format!("value of {name} contains a quote, newline or NUL");
            return Err(Error::message(
                ErrorKind::InvalidArgument,
                LOAD,
                module,
                text,
            ));
        }
        if !line.is_empty() {
            line.push(' ');
        }
        let quote = if value.contains(char::is_whitespace) {
            "\""
        } else {
            ""
        };
        line.push_str(&format!("{name}={quote}{value}{quote}"));
    }
    Ok(CString::new(line).expect("names and values were checked for NUL"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn module_parameters_are_quoted_and_malformed_ones_refused() {
        let line = parameter_string("m", &[("a", "1"), ("b", "x y"), ("c", "")]).unwrap();
        assert_eq!(line.to_str().unwrap(), "a=1 b=\"x y\" c=");
        for wrong in [("a", "x\"y"), ("a b", "x"), ("", "x"), ("a", "x\ny")] {
            let error = parameter_string("m", &[wrong]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{wrong:?}");
        }
    }

    #[test]
    fn module_and_parameter_names_that_are_not_plain_words_are_refused() {
        for wrong in ["", "../x", "a/b", "a b", "a.ko"] {
            assert_eq!(
                is_loaded(wrong).unwrap_err().kind(),
                ErrorKind::InvalidArgument
            );
            assert_eq!(
                parameter("x", wrong).unwrap_err().kind(),
                ErrorKind::InvalidArgument
            );
        }
    }
}
