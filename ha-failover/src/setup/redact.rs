//! Masks secrets in configuration files before they leave the node.

use std::path::Path;

/// Masks the credentials in a file of DRBD, LXC or the mounts. Of network settings, which `path`
/// identifies, it keeps little more than the bridges.
#[must_use]
pub fn without_secrets(path: &Path, text: &str) -> String {
    let in_dir = |dir: &str| path.parent().is_some_and(|parent| parent.ends_with(dir));
    let lines = |keep: &dyn Fn(&str) -> String| {
        let lines = text.lines().map(keep);
        lines.map(|line| line + "\n").collect()
    };
    if in_dir("NetworkManager/system-connections") || in_dir("systemd/network") {
        return lines(&|line| {
            let told = ["[", "type=", "interface-name=", "Kind=", "Name="];
            let told = told.iter().any(|word| line.starts_with(word));
            if told { line.to_owned() } else { String::new() }
        });
    }
    if in_dir("etc/netplan") {
        return lines(&|line| match line.split_once(':') {
            Some((key, _)) => format!("{key}:"),
            None => String::new(),
        });
    }
    if in_dir("etc/network") || in_dir("network/interfaces.d") {
        return lines(&|line| {
            let of_wlan = ["wpa-", "wireless-"];
            let of_wlan = of_wlan
                .iter()
                .any(|word| line.trim_start().starts_with(word));
            if of_wlan {
                String::new()
            } else {
                line.to_owned()
            }
        });
    }
    let mut kept = text.to_owned();
    for value in drbd_conf::secret_values(text).into_iter().rev() {
        kept.replace_range(value, "masked");
    }
    let lines: Vec<_> = kept.split('\n').map(without_credentials).collect();
    lines.join("\n")
}

/// Masks what a line of fstab, a mount unit or an LXC configuration can have of secrets.
fn without_credentials(line: &str) -> String {
    if let Some((key, value)) = line.split_once('=') {
        let name = key.trim_matches([' ', '\t', '#']);
        if name.starts_with("lxc.environment")
            && let Some((variable, _)) = value.split_once('=')
        {
            return format!("{key}={variable}=masked");
        }
        let is_command =
            name.starts_with("lxc.hook.") || name.starts_with("lxc.") && name.ends_with(".cmd");
        if is_command && let Some((program, _)) = value.trim().split_once([' ', '\t']) {
            return format!("{key}= {program} masked");
        }
    }
    const ENDS: [char; 3] = [',', ' ', '\t'];
    let option = |piece: &str| {
        // The end of a statement of drbd.conf stays.
        let word = piece.trim_end_matches(ENDS).trim_end_matches(['"', ';']);
        let lower = word.to_ascii_lowercase();
        let keys = [
            "pass=",
            "passwd=",
            "password=",
            "password2=",
            "secret=",
            "token=",
            "key=",
        ];
        let value = keys
            .iter()
            .filter_map(|key| Some(lower.find(key)? + key.len()))
            .min();
        // CIFS also takes `user=NAME%PASSWORD`.
        let value = value.or_else(|| Some(word.find('%').filter(|_| lower.contains("user"))? + 1));
        match value {
            Some(at) => format!("{}masked{}", &word[..at], &piece[word.len()..]),
            None if word.contains("://") => crate::secret::url(piece),
            None => piece.to_owned(),
        }
    };
    line.split_inclusive(ENDS).map(option).collect()
}
