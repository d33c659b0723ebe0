//! Runs a container's clone or destroy hooks.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use crate::wire::{Failure, Hooks, Reply};
use crate::{internal, mounts, os};

pub(crate) fn run(hooks: &Hooks) -> Result<Reply, Failure> {
    os::log_output();
    if let Some(mount) = &hooks.mount {
        mounts::in_private_namespace(mount)?;
    }
    let variables = hooks.env.iter().filter_map(|variable| {
        let (name, value) = variable.split_at(variable.iter().position(|byte| *byte == b'=')?);
        Some((OsStr::from_bytes(name), OsStr::from_bytes(&value[1..])))
    });
    for script in &hooks.scripts {
        let line = [b"exec ", &script[..], br#" "$@""#].concat();
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(OsStr::from_bytes(&line)).arg("sh");
        shell.args(hooks.arguments.iter().map(|it| OsStr::from_bytes(it)));
        let status = shell.envs(variables.clone()).status().map_err(internal)?;
        if !status.success() {
            let (script, status) = (script.clone(), status.into_raw());
            return Err(Failure::Hook { script, status });
        }
    }
    Ok(Reply::Done)
}
