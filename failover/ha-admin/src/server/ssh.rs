//! This node's restricted peer key, and its trust in the keys of its peers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use ha_failover::Result;
use ha_failover::peer::keys;
use nix::unistd::User;
use node_ops::files::{PRIVATE_DIR, make_dirs};

use super::local::Local;
use crate::base::error::{Context, failed};
use crate::base::ssh::bare_key;
use crate::base::system::{self, PRIVATE};
use crate::protocol::SshIdentity;

/// The effective values of one of sshd's settings.
fn sshd_setting(keyword: &str) -> Result<Vec<String>> {
    let sshd = system::find_program("sshd").unwrap_or_else(|| "sshd".into());
    // sshd insists on it, and systemd removes it while a socket-activated sshd is idle.
    make_dirs(Path::new("/run/sshd"), 0o755).context("cannot query sshd")?;
    let all = system::run(Command::new(sshd).args(["-T", "-C", "user=root"]))?;
    Ok(all
        .lines()
        .filter_map(|line| line.strip_prefix(keyword)?.strip_prefix(' '))
        .map(str::to_owned)
        .collect())
}

fn public_key(private: &str) -> Result<String> {
    match system::read_lossy(Path::new(&format!("{private}.pub")))? {
        Some(line) if !line.is_empty() => bare_key(&line),
        _ => bare_key(&system::run(
            Command::new("ssh-keygen").args(["-y", "-P", "", "-f", private]),
        )?),
    }
}

/// Creates the peer key if it is missing.
pub(super) fn identity() -> Result<SshIdentity> {
    let key = Path::new(keys::IDENTITY);
    if system::read(key)?.is_none_or(|bytes| bytes.is_empty()) {
        // The directory above is read by the status daemon.
        make_dirs(Path::new(keys::DIR), 0o755).context("cannot create the peer key")?;
        system::remove(key)?;
        system::run(Command::new("ssh-keygen").args([
            "-q",
            "-t",
            "ed25519",
            "-N",
            "",
            "-f",
            keys::IDENTITY,
        ]))?;
        std::fs::File::open(key)
            .and_then(|file| file.sync_all())
            .context("cannot save the peer key")?;
    }
    let files = sshd_setting("hostkey")?
        .into_iter()
        .filter(|file| Path::new(file).exists());
    Ok(SshIdentity {
        peer_key: public_key(keys::IDENTITY)?,
        host_keys: files.map(|file| public_key(&file)).collect::<Result<_>>()?,
    })
}

fn authorized_keys() -> Result<PathBuf> {
    let home = User::from_uid(0.into())
        .ok()
        .flatten()
        .map_or("/root".into(), |root| root.dir);
    let setting = sshd_setting("authorizedkeysfile")?.concat();
    let first = setting
        .split_whitespace()
        .next()
        .filter(|file| *file != "none");
    let first = first.ok_or_else(|| {
        failed("sshd reads no authorized_keys file")
            .remedy("set AuthorizedKeysFile for root in sshd_config")
    })?;
    Ok(home.join(
        first
            .replace("%h", &home.to_string_lossy())
            .replace("%u", "root")
            .replace("%U", "0"),
    ))
}

/// Authorizes the peers' keys for `serve-peer` and pins their host keys, in place of any earlier ones.
pub(super) fn trust(local: &Local, peers: &BTreeMap<String, SshIdentity>) -> Result<Vec<String>> {
    let path = authorized_keys()?;
    let before = system::read_lossy(&path)?.unwrap_or_default();
    let mut lines: Vec<_> = before.lines().map(str::to_owned).collect();
    let mut command = local.program.display().to_string();
    if local.placement != Path::new(ha_failover::placement::DEFAULT_PATH) {
        command += &format!(
            " --placement {}",
            crate::base::ssh::quoted(&local.placement.to_string_lossy())
        );
    }
    if command.contains(char::is_control) {
        return Err(failed(
            "the path of the placement has a control character, which authorized_keys cannot hold",
        ));
    }
    let command = command.replace('"', "\\\"");
    let mut notes = Vec::new();
    for (node, identity) in peers {
        let entry = format!(
            "restrict,command=\"{command} serve-peer\" {} ha-failover@{node}",
            bare_key(&identity.peer_key)?
        );
        let of_node = |line: &String| {
            !line.starts_with('#')
                && line
                    .trim_end()
                    .rsplit_once('@')
                    .is_some_and(|(_, host)| drbd_conf::same_host(host, node))
        };
        if !lines.contains(&entry) {
            lines.retain(|line| !(of_node(line) && line.contains(" serve-peer\"")));
            if lines.iter().any(of_node) {
                notes.push(format!("{} on {} also has an unrestricted key from {node}; remove it if it is obsolete", path.display(), local.name));
            }
            lines.push(entry);
        }
        let known = identity
            .host_keys
            .iter()
            .map(|key| Ok(format!("{} {}\n", node.to_lowercase(), bare_key(key)?)));
        system::write(
            &keys::known_hosts(node),
            known.collect::<Result<String>>()?,
            Some(PRIVATE),
        )?;
    }
    path.parent()
        .map_or(Ok(()), |dir| make_dirs(dir, PRIVATE_DIR))
        .context("cannot authorize the peer keys")?;
    system::write(&path, lines.join("\n") + "\n", None)?;
    Ok(notes)
}
