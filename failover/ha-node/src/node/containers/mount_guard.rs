//! Keeps a container with a [planted link](planted_links) from starting.
//!
//! After a reboot from inside, liblxc mounts everything again by itself. So each start also gets a hook, which liblxc
//! keeps in memory with the rest of the configuration.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use ha_container::{Usage, planted_links};
use lxc_rs::StartOptions;
use node_ops::shown;

use crate::node::confirmation::DETACHED;
use crate::node::step::{Performed, failed};
use ha_core::error::chain;

/// The option with which the hook calls the helper for [`check`].
pub const CHECK_MOUNTS: &str = "--check-mounts";
/// liblxc's common configuration mounts from these, and only /dev/shm can have links of a container.
const KERNEL: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The container may outlive the helper's package.
const RUN_IF_INSTALLED: &str = r#"[ ! -x "$0" ] || exec "$0" "$@""#;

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
    let detached = format!("{DETACHED}=1");
    let shell = ["env", &detached, "/bin/sh", "-c", RUN_IF_INSTALLED].map(OsStr::new);
    let call = [
        helper.as_os_str(),
        CHECK_MOUNTS.as_ref(),
        usage.home().as_ref(),
    ];
    let words = shell.into_iter().chain(call).chain(sources);
    let hook = shlex::bytes::try_join(words.map(OsStr::as_bytes));
    let hook = hook.map_err(|error| refusal(format!("the path of a mount is invalid: {error}")))?;
    Ok(StartOptions::new().config("lxc.hook.pre-start", OsString::from_vec(hook)))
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
