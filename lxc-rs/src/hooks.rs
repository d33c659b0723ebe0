//! Runs the clone and destroy hooks of a container whose files this crate handles, as liblxc would.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::container::Container;
use crate::error::Result;
use crate::job::Job;
use crate::storage::Storage;
use crate::wire::{Hooks, Mount, Verb};

/// What the hooks of a clone get beyond those of any container.
pub(crate) struct Cloned<'a> {
    pub(crate) source: &'a str,
    pub(crate) storage: &'a Storage,
    pub(crate) arguments: &'a [Vec<u8>],
    /// Keeps the clone marked as being made, also if the caller is killed.
    pub(crate) lock: [OwnedFd; 3],
}

impl Container {
    /// Runs its clone hooks, or without `cloned` its destroy hooks. Returns whether it has any.
    pub(crate) fn run_hooks(&self, job: &Job, cloned: Option<Cloned<'_>>) -> Result<bool> {
        let kind = cloned.as_ref().map_or("destroy", |_| "clone");
        let scripts = self.config_list(&format!("lxc.hook.{kind}"))?;
        if scripts.is_empty() {
            return Ok(false);
        }
        let mut hooks = Hooks {
            scripts: scripts.into_iter().map(OsStringExt::into_vec).collect(),
            ..Hooks::default()
        };
        let mut set = |name: &str, value: &OsStr| {
            let variable = [name.as_bytes(), b"=", value.as_bytes()].concat();
            hooks.env.push(variable);
        };
        set("LXC_NAME", self.name().as_str().as_ref());
        set("LXC_CONFIG_FILE", self.config_file().as_ref());
        for (name, key) in [
            ("LXC_ROOTFS_PATH", "lxc.rootfs.path"),
            ("LXC_ROOTFS_MOUNT", "lxc.rootfs.mount"),
            ("LXC_CONSOLE", "lxc.console.path"),
            ("LXC_CONSOLE_LOGPATH", "lxc.console.logfile"),
        ] {
            if let Some(value) = self.config_item(key)? {
                set(name, &value);
            }
        }
        if self
            .config_item("lxc.hook.version")?
            .is_some_and(|it| it == "1")
        {
            set("LXC_HOOK_TYPE", kind.as_ref());
            set("LXC_HOOK_SECTION", "lxc".as_ref());
        } else {
            hooks.arguments = [self.name().as_str(), "lxc", kind].map(Vec::from).into();
        }
        if let Some(Cloned {
            source,
            storage,
            arguments,
            ..
        }) = &cloned
        {
            set("LXC_SRC_NAME", source.as_ref());
            set("LXC_ROOTFS_PATH", &storage.to_rootfs().to_value());
            // An overlay is mounted over its own upper directory.
            set("LXC_ROOTFS_MOUNT", storage.files().as_ref());
            hooks.arguments.extend_from_slice(arguments);
            hooks.mount = overlay_mount(storage);
        }
        let (at, held) = ((self.lxcpath(), self.name()), cloned.map(|it| it.lock));
        job.in_helper(at, Vec::new(), Verb::Hooks { hooks }, held)?;
        Ok(true)
    }
}

fn overlay_mount(storage: &Storage) -> Option<Mount> {
    let Storage::Overlay { lower, upper } = storage else {
        return None;
    };
    let work = upper.with_file_name("work");
    let [lower, upper, work] = [lower, upper, &work].map(|dir| dir.as_os_str().as_bytes());
    Some(Mount {
        source: Some(b"overlay".to_vec()),
        target: upper.to_vec(),
        kind: Some(b"overlay".to_vec()),
        flags: 0,
        data: Some(
            [
                b"lowerdir=",
                lower,
                b",upperdir=",
                upper,
                b",workdir=",
                work,
            ]
            .concat(),
        ),
    })
}
