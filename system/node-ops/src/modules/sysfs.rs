//! What `/sys/module` shows of a module.

use std::io;
use std::path::{Path, PathBuf};

use crate::host::kernel_file;

pub(crate) fn directory(name: &str) -> PathBuf {
    Path::new("/sys/module").join(name)
}

/// The content of a file there, without its last newline.
pub(crate) fn text(file: &Path) -> io::Result<String> {
    let text = String::from_utf8_lossy(&kernel_file(file)?).into_owned();
    Ok(text.strip_suffix('\n').map(str::to_owned).unwrap_or(text))
}

/// Whether it is in the running kernel. Parts of the kernel image are only shown if they have parameters or a version.
pub(crate) fn runs(name: &str) -> bool {
    let dir = directory(name);
    match text(&dir.join("initstate")) {
        Ok(state) => state == "live",
        Err(_) => dir.join("parameters").exists() || dir.join("version").exists(),
    }
}
