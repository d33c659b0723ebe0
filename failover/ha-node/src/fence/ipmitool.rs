//! Keeps a BMC's password out of the process list.
//!
//! `fence_ipmilan` would pass it to `ipmitool` as an argument. So the agent gets a placeholder, and runs a script in the
//! place of `ipmitool`, which has the password and passes it in the environment.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{AccessFlags, access};

use ha_core::secret::Secret;

/// The names under which fence-agents installs that program.
const AGENTS: [&str; 7] = [
    "fence_idrac",
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_imm",
    "fence_ipmilan",
    "fence_ipmilanplus",
];

const REPLACE_PASSWORD_OPTION: &str = r#"for word; do
    shift
    case $previous,$word in -P,*) ;; *,-P) set -- "$@" -E ;; *) set -- "$@" "$word" ;; esac
    previous=$word
done"#;

/// Takes the password out of the `parameters` of such an agent, and returns the text of the script.
pub(super) fn take_password(
    agent: &Path,
    parameters: &mut BTreeMap<&str, Secret>,
) -> Option<Secret> {
    let is_known = |path: &Path| AGENTS.iter().any(|name| path.ends_with(name));
    if !is_known(agent) && !is_known(&node_ops::paths::resolve(agent)) {
        return None;
    }
    let mut take = |names: &[&str]| {
        let keys = parameters.extract_if(.., |key, _| names.contains(&&*key.replace('-', "_")));
        let (_, value) = keys.last()?;
        Some(shlex::try_quote(value.expose()).ok()?.into_owned())
    };
    let (password, command) = (
        take(&["password", "passwd"]),
        take(&["password_script", "passwd_script"]),
    );
    let password = command.map(|it| format!("$(sh -c {it})")).or(password)?;
    let program = take(&["ipmitool_path"]).unwrap_or_else(|| "ipmitool".to_owned());
    parameters.insert("password", Secret::new("placeholder"));
    Some(Secret::new(format!(
        "#!/bin/sh\nIPMITOOL_PASSWORD={password}\nexport IPMITOOL_PASSWORD\nprevious=\n{REPLACE_PASSWORD_OPTION}\n\
         PATH=$PATH:/usr/bin exec {program} \"$@\"\n"
    )))
}

/// The script as a file in memory, so that fencing needs no disk. Only root can open it.
pub(super) struct Script(File);

impl Script {
    pub(super) fn new(text: &Secret) -> io::Result<Self> {
        let mut script = Self(memfd_create("ipmitool", MFdFlags::MFD_CLOEXEC)?.into());
        script.0.write_all(text.expose().as_bytes())?;
        script.0.set_permissions(PermissionsExt::from_mode(0o700))?;
        // A file that is open for writing cannot be executed.
        let script = Self(File::open(script.path())?);
        access(script.path().as_str(), AccessFlags::X_OK)?;
        Ok(script)
    }

    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
