//! Keeps a container with a [planted link](planted_links) from starting.
//!
//! After a reboot from inside, liblxc mounts everything again by itself. So each start also gets a hook, which liblxc
//! keeps in memory with the rest of the configuration.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use ha_container::{Usage, planted_links};
use lxc_rs::StartOptions;
use node_ops::shown;

use super::helper_hook;
use crate::node::step::{Performed, failed};
use ha_core::error::chain;

/// The option with which the hook calls the helper for [`check`].
pub const CHECK_MOUNTS: &str = "--check-mounts";
/// liblxc's common configuration mounts from these, and only /dev/shm can have links of a container.
const KERNEL: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Checks the container's mounts, and returns the options that have them checked after each reboot.
pub(super) fn guard(container: &str, usage: &Usage, helper: &Path) -> Performed<StartOptions> {
    let refusal = |problem: String| failed(format!("container {container}: {problem}"));
    if let Some(problem) = planted_links::find(usage, &[]) {
        return Err(refusal(problem));
    }
    let mounts = usage.paths().iter().filter(|used| used.is_mount());
    let sources = Vec::from_iter(mounts.map(|used| used.path.as_os_str()));
    let is_the_kernels = |source: &&OsStr| {
        KERNEL.iter().any(|dir| Path::new(source).starts_with(dir))
            && !Path::new(source).starts_with("/dev/shm")
    };
    if sources.iter().all(is_the_kernels) {
        return Ok(StartOptions::new());
    }
    let call = [CHECK_MOUNTS.as_ref(), usage.home().as_ref()];
    let hook = helper_hook::command(helper, Path::new("/"), call.into_iter().chain(sources));
    let hook = hook.map_err(|error| refusal(format!("the path of a mount is invalid: {error}")))?;
    Ok(StartOptions::new().config("lxc.hook.pre-start", hook))
}

/// The hook's check. `arguments` are the sources of the mounts, and the words that liblxc appends.
///
/// # Errors
///
/// Why the container in the directory `home` must not start.
pub fn check(home: &Path, arguments: &[OsString]) -> Result<(), String> {
    let usage = Usage::read(home).map_err(|error| chain(&error))?;
    let sources = arguments
        .iter()
        .map(Path::new)
        .filter(|it| it.is_absolute());
    match planted_links::find_among(&usage, sources, &[]) {
        Some(problem) => Err(format!("{} is not started: {problem}", shown(home))),
        None => Ok(()),
    }
}
