//! Runs the programs of drbd-utils on the host, as references for dry runs and plain files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{PoisonError, RwLock};

use crate::workspace::PROGRAM_DIR;

/// A child process of another test has our open files until it runs its own program, and a program
/// that is open for writing cannot run. So no process is started while a program is written.
static PROGRAMS: RwLock<()> = RwLock::new(());

/// Writes executables while [`output`] starts no process.
pub fn make_programs<R>(make: impl FnOnce() -> R) -> R {
    let _alone = PROGRAMS.write().unwrap_or_else(PoisonError::into_inner);
    make()
}

/// Runs a program, and returns what it printed.
pub fn output(command: &mut Command) -> Output {
    let piped = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = {
        let _no_writer = PROGRAMS.read().unwrap_or_else(PoisonError::into_inner);
        piped.spawn().unwrap()
    };
    child.wait_with_output().unwrap()
}

/// Finds a program through an environment variable, on the host, or in Debian's package.
/// Reports a skip and returns `None` if it is unavailable.
pub fn find(variable: &str, program: &str) -> Option<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return Some(path.into());
    }
    let cache = Path::new(PROGRAM_DIR)
        .with_file_name("tmp")
        .join("drbd-utils");
    let cached = cache.join(program);
    let found = installed_below(Path::new("/"), program);
    if found.is_some() || cached.is_file() {
        return found.or(Some(cached));
    }
    let unpacked = uml_lab::unpack_packages(["drbd-utils"]);
    let root = unpacked.map_err(uml_lab::skip_unless_required).ok()?;
    fs::create_dir_all(&cache).unwrap();
    // Each program looks for the previous one in its own directory. Other processes must never see a partial copy.
    for name in ["drbdsetup-84", "drbdadm-84", "drbdadm", "drbdmeta"] {
        make_programs(|| {
            let copy = tempfile::NamedTempFile::new_in(&cache)
                .unwrap()
                .into_temp_path();
            fs::copy(installed_below(&root, name).expect(name), &copy).unwrap();
            copy.persist(cache.join(name)).unwrap();
        });
    }
    Some(cached)
}

fn installed_below(root: &Path, program: &str) -> Option<PathBuf> {
    let dirs = ["lib/drbd", "usr/lib/drbd", "sbin", "usr/sbin"];
    dirs.map(|dir| root.join(dir).join(program))
        .into_iter()
        .find(|path| path.is_file())
}
