//! Mount options in the syntax of fstab(5).
//!
//! An option list mixes three kinds: options for mount(8) and systemd, attributes of the mount, and parameters of the file
//! system. `fsconfig` accepts only the last kind.

use super::verbs::MountOptions;
use crate::sys::{
    MOUNT_ATTR__ATIME, MOUNT_ATTR_NOATIME, MOUNT_ATTR_NODEV, MOUNT_ATTR_NODIRATIME,
    MOUNT_ATTR_NOEXEC, MOUNT_ATTR_NOSUID, MOUNT_ATTR_NOSYMFOLLOW, MOUNT_ATTR_STRICTATIME,
};

/// Options that have no effect on a Btrfs mount itself.
const IGNORED: [&str; 17] = [
    "defaults",
    "auto",
    "noauto",
    "nofail",
    "_netdev",
    "nouser",
    "nousers",
    "noowner",
    "nogroup",
    "comment",
    "nobootwait",
    "bootwait",
    "silent",
    "loud",
    "iversion",
    "noiversion",
    "norelatime",
];

/// Splits a comma-separated option list. Commas inside double quotes do not separate; empty items are skipped.
pub fn split_options(list: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let items = list.split(move |c| {
        quoted ^= c == '"';
        c == ',' && !quoted
    });
    items.map(str::trim).filter(|item| !item.is_empty())
}

impl MountOptions {
    /// Adds options as written in the fourth field of fstab. A later option overrides an earlier one.
    ///
    /// Options for mount(8) and systemd (`defaults`, `noauto`, `nofail`, `x-*`) are ignored. Unknown options are passed to
    /// Btrfs; [`rejected`](Self::rejected) checks them.
    ///
    /// ```
    /// use node_ops::mounts::MountOptions;
    ///
    /// let options = MountOptions::new().fstab("defaults,noauto,noatime,compress=zstd:3,subvol=@lxc");
    /// assert_eq!(options.parameters(), ["compress=zstd:3"]);
    /// ```
    pub fn fstab(self, list: &str) -> Self {
        split_options(list).fold(self, Self::fstab_item)
    }

    fn fstab_item(mut self, item: &str) -> Self {
        let (key, value) = match item.split_once('=') {
            Some((key, value)) => (key, Some(value.trim_matches('"'))),
            None => (item, None),
        };
        if let Some((clear, set)) = attribute(item) {
            self.attributes = self.attributes & !clear | set;
            return self;
        }
        match (key, value) {
            ("ro" | "rw", None) => self.read_only = key == "ro",
            ("subvol", Some(path)) => self.subvolume = Some(path.replace("\\040", " ").into()),
            ("subvolid", Some(id)) => self.subvolid = Some(id.to_owned()),
            _ if IGNORED.contains(&key) || key.starts_with("x-") || key.starts_with("X-") => {}
            _ => return self.option(key, value),
        }
        self
    }

    /// The options that are passed to Btrfs, each as `key` or `key=value`, except those that select the subvolume.
    #[must_use]
    pub fn parameters(&self) -> Vec<String> {
        self.more.iter().map(written).collect()
    }

    /// Removes one of the [`parameters`](Self::parameters).
    pub fn without(mut self, parameter: &str) -> Self {
        self.more.retain(|other| written(other) != parameter);
        self
    }

    /// Whether the mount would have this attribute, such as `noexec`, explicitly or implied by `user`.
    #[must_use]
    pub fn has_attribute(&self, name: &str) -> bool {
        attribute(name).is_some_and(|(clear, set)| self.attributes & (clear | set) == set)
    }
}

pub(super) fn written((key, value): &(String, Option<String>)) -> String {
    match value {
        Some(value) => format!("{key}={value}"),
        None => key.clone(),
    }
}

/// The `MOUNT_ATTR_*` bits that an option clears and sets.
fn attribute(option: &str) -> Option<(u32, u32)> {
    Some(match option {
        "noatime" => (MOUNT_ATTR__ATIME, MOUNT_ATTR_NOATIME),
        "strictatime" => (MOUNT_ATTR__ATIME, MOUNT_ATTR_STRICTATIME),
        "relatime" => (MOUNT_ATTR__ATIME, 0),
        "atime" => (MOUNT_ATTR_NOATIME, 0),
        "nostrictatime" => (MOUNT_ATTR_STRICTATIME, 0),
        "nodiratime" => (0, MOUNT_ATTR_NODIRATIME),
        "diratime" => (MOUNT_ATTR_NODIRATIME, 0),
        "nodev" => (0, MOUNT_ATTR_NODEV),
        "dev" => (MOUNT_ATTR_NODEV, 0),
        "nosuid" => (0, MOUNT_ATTR_NOSUID),
        "suid" => (MOUNT_ATTR_NOSUID, 0),
        "noexec" => (0, MOUNT_ATTR_NOEXEC),
        "exec" => (MOUNT_ATTR_NOEXEC, 0),
        "nosymfollow" => (0, MOUNT_ATTR_NOSYMFOLLOW),
        "symfollow" => (MOUNT_ATTR_NOSYMFOLLOW, 0),
        "user" | "users" => (0, MOUNT_ATTR_NOEXEC | MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV),
        "owner" | "group" => (0, MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fstab_only_options_are_not_passed_to_btrfs() {
        let list = "defaults, noatime,,nofail,x-systemd.requires=a.service,comment=x,\
                    context=\"a:b:c0,c1\",subvolid=256,subvol=/@,ssd";
        let options = MountOptions::new().fstab(list);
        assert_eq!(options.parameters(), ["context=a:b:c0,c1", "ssd"]);
        assert_eq!(options.subvolid.as_deref(), Some("256"));
        assert_eq!(options.subvolume, Some("/@".into()));
        assert_eq!(options.without("ssd").parameters().len(), 1);
    }

    #[test]
    fn later_mount_options_override_earlier_conflicting_ones() {
        for (list, attributes) in [
            ("noatime,strictatime", MOUNT_ATTR_STRICTATIME),
            ("noatime,atime", 0),
            ("user,exec,suid", MOUNT_ATTR_NODEV),
            ("nodev,defaults", MOUNT_ATTR_NODEV),
        ] {
            assert_eq!(
                MountOptions::new().fstab(list).attributes,
                attributes,
                "{list}"
            );
        }
        assert!(MountOptions::new().fstab("users").has_attribute("noexec"));
        assert!(!MountOptions::new().fstab("ro,rw").read_only);
    }
}
