//! Masks everything in a configuration file that is not known to be harmless.
//!
//! Each format has a module that says what stays: known keywords, and values of the shape that
//! their keyword takes. `doctor` judges the result, so every line keeps its number, a valid file
//! stays valid, and an invalid value is replaced by another invalid one.

mod command;
mod drbd;
mod ifupdown;
mod keyfile;
mod lxc;
mod masker;
mod modprobe;
mod mounts;
mod netplan;
mod reactor;
mod shape;
#[cfg(test)]
mod tests;

use std::path::Path;

use ha_core::secret::Withheld;
use masker::Masker;

/// Masks everything in a configuration file that is not known to be harmless, including comments.
/// Names, addresses, paths and line numbers stay.
///
/// `path` identifies the format. Of a file of unknown kind, only harmless settings of LXC stay.
#[must_use]
pub fn without_secrets(path: &Path, text: &str) -> String {
    Format::of(path).mask(text, None, None)
}

/// The syntax of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Drbd,
    Fstab,
    Ifupdown,
    /// `KEY=VALUE` lines: systemd's units, networkd, NetworkManager and lxc-net.
    Keyfile,
    Lxc,
    Modprobe,
    Mountinfo,
    Netplan,
    Reactor,
}

/// Parts of a path that identify its format. The first match counts, also for a backup copy.
const PLACES: [(&str, Format); 13] = [
    ("/modprobe.d/", Format::Modprobe),
    ("/drbd-reactor.", Format::Reactor),
    ("/drbd.conf", Format::Drbd),
    ("/drbd.d/", Format::Drbd),
    ("/etc/default/lxc-net", Format::Keyfile),
    ("/etc/fstab", Format::Fstab),
    ("/etc/netplan/", Format::Netplan),
    ("/etc/network/", Format::Ifupdown),
    ("/mountinfo", Format::Mountinfo),
    ("/network/interfaces", Format::Ifupdown),
    ("/NetworkManager/system-connections/", Format::Keyfile),
    ("/systemd/network/", Format::Keyfile),
    ("/systemd/system/", Format::Keyfile),
];

impl Format {
    pub(super) fn of(path: &Path) -> Format {
        let whole = format!("/{}", path.display());
        let by_place = PLACES.iter().find(|(part, _)| whole.contains(part));
        match (by_place, path.extension().and_then(|kind| kind.to_str())) {
            (Some((_, format)), _) => *format,
            (None, Some("res")) => Format::Drbd,
            (None, Some("mount" | "automount")) => Format::Keyfile,
            // An include of LXC can have any name, and this format masks all foreign lines.
            (None, _) => Format::Lxc,
        }
    }

    /// `root` has the files that the text may name, and `withheld` learns what is masked.
    pub(super) fn mask(
        self,
        text: &str,
        root: Option<&Path>,
        withheld: Option<&mut Withheld>,
    ) -> String {
        let mut out = Masker::new(withheld);
        match self {
            Format::Drbd => drbd::mask(&mut out, text),
            Format::Fstab => out.lines(text, mounts::fstab_entry),
            Format::Ifupdown => out.continued_lines(text, ifupdown::line),
            Format::Keyfile => keyfile::mask(&mut out, text),
            Format::Lxc => lxc::mask(&mut out, text, root),
            Format::Modprobe => out.continued_lines(text, modprobe::line),
            Format::Mountinfo => out.lines(text, mounts::mountinfo_entry),
            Format::Netplan => netplan::mask(&mut out, text),
            Format::Reactor => reactor::mask(&mut out, text),
        }
        out.finish()
    }
}
