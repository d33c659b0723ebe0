//! Checks mount options without a device and without mounting.
//!
//! Since Linux 6.8, Btrfs parses each parameter in `fsconfig`, so the kernel can be asked. Older kernels collect the
//! parameters unchecked until the mount; for them, a table stands in for the parser.

use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;

use super::fstab::written;
use super::verbs::{MountOptions, kernel_log};
use crate::sys;

/// Parameters without a value in Linux 6.1: those of btrfs(5), and the generic superblock flags.
const FLAGS: &str = "acl noacl autodefrag noautodefrag barrier nobarrier clear_cache compress compress-force \
    datacow nodatacow datasum nodatasum degraded discard nodiscard enospc_debug noenospc_debug flushoncommit \
    noflushoncommit inode_cache noinode_cache nologreplay norecovery recovery rescan_uuid_tree skip_balance \
    space_cache nospace_cache ssd nossd ssd_spread nossd_spread treelog notreelog usebackuproot \
    user_subvol_rm_allowed sync async dirsync lazytime nolazytime mand nomand ro rw";

/// A mount option that the running kernel does not accept.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedOption {
    /// The option, as `key` or `key=value`.
    pub option: String,
    /// Why it is rejected.
    pub reason: String,
}

impl MountOptions {
    /// Returns the [`parameters`](Self::parameters) that the running kernel would reject. Mounts nothing.
    ///
    /// Conflicts with a particular file system, such as `space_cache=v1` with a free space tree, show only in the mount.
    ///
    /// # Privileges
    ///
    /// Without `CAP_SYS_ADMIN`, or before Linux 6.8, the answer is that for Linux 6.1.
    #[must_use]
    pub fn rejected(&self) -> Vec<RejectedOption> {
        if self.more.is_empty() {
            return Vec::new();
        }
        let parser = kernel_parser();
        let check = |parameter: &(String, Option<String>)| {
            let (key, value) = (parameter.0.as_str(), parameter.1.as_deref());
            let reason = match &parser {
                Some(context) => ask(context, key, value).err()?,
                None if in_linux_6_1(key, value) => return None,
                None => "Btrfs has no such option or value".to_owned(),
            };
            let option = written(parameter);
            Some(RejectedOption { option, reason })
        };
        self.more.iter().filter_map(check).collect()
    }
}

/// A Btrfs context, if this kernel validates parameters as they are set.
fn kernel_parser() -> Option<OwnedFd> {
    let context = sys::fsopen(c"btrfs").ok()?;
    let validates = ask(&context, "not-an-option", None).is_err();
    validates.then_some(context)
}

fn ask(context: &OwnedFd, key: &str, value: Option<&str>) -> Result<(), String> {
    let (Ok(key), Ok(value)) = (CString::new(key), value.map(CString::new).transpose()) else {
        return Err("it contains a NUL byte".to_owned());
    };
    let result = sys::fsconfig_set(context.as_fd(), &key, value.as_deref());
    let log = kernel_log(context);
    result.map_err(|errno| match errno {
        _ if !log.is_empty() => log,
        Errno::EINVAL => "Btrfs does not accept this value".to_owned(),
        errno => errno.desc().to_owned(),
    })
}

fn in_linux_6_1(key: &str, value: Option<&str>) -> bool {
    let Some(value) = value else {
        return FLAGS.split(' ').any(|flag| flag == key);
    };
    match key {
        // The kernel compares only the beginning, and clamps the level.
        "compress" | "compress-force" => {
            let types = ["zlib", "lzo", "zstd", "no"];
            types.iter().any(|name| value.starts_with(name))
        }
        "commit" | "metadata_ratio" => value.parse::<u32>().is_ok(),
        "thread_pool" => value.parse::<u32>().is_ok_and(|threads| threads > 0),
        "discard" => matches!(value, "sync" | "async"),
        "fatal_errors" => matches!(value, "bug" | "panic"),
        "space_cache" => matches!(value, "v1" | "v2"),
        "device" | "max_inline" | "rescue" | "subvol" | "subvolid" => !value.is_empty(),
        "context" | "fscontext" | "defcontext" | "rootcontext" => {
            std::path::Path::new("/sys/fs/selinux/enforce").exists()
        }
        _ => false,
    }
}
