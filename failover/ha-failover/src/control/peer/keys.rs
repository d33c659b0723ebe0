//! The files of the peer key that `failover create` and `failover replace-node` install.
//!
//! They are apart from root's own, so that the restricted key never displaces an administrator's login.

use std::path::{Path, PathBuf};

/// Their directory.
pub const DIR: &str = "/etc/ha-failover/ssh";

/// This node's private key.
pub const IDENTITY: &str = "/etc/ha-failover/ssh/id_ed25519";

/// The file with a peer's host keys. If it exists, [`IDENTITY`] is used to log in there.
#[must_use]
pub fn known_hosts(node: &str) -> PathBuf {
    Path::new(DIR).join(format!("known_hosts.{node}"))
}

/// The ssh options for a peer.
pub(super) fn options(node: &str) -> Vec<String> {
    let known_hosts = known_hosts(node);
    // A shared connection would mix a restricted key's rights with the administrator's.
    let unshared = "ControlPath=none".to_owned();
    if !known_hosts.exists() {
        return vec![unshared];
    }
    vec![
        format!("IdentityFile={IDENTITY}"),
        format!("UserKnownHostsFile={}", known_hosts.display()),
        format!("HostKeyAlias={node}"),
        "GlobalKnownHostsFile=/dev/null".into(),
        "StrictHostKeyChecking=yes".into(),
        "IdentitiesOnly=yes".into(),
        "IdentityAgent=none".into(),
        unshared,
    ]
}
