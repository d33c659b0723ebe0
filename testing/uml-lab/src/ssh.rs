//! Nodes that log in to each other by ssh, with real keys and a real sshd.

use std::time::Duration;

use crate::command::Command;
use crate::error::{Error, ErrorKind, Result};
use crate::node::Node;

/// The directory for keys and settings, in a node's memory.
const DIR: &str = "/run/ssh";

/// The default key exchange would make each login half as slow again.
const SSHD: &str = "\
HostKey /run/ssh/host
AuthorizedKeysFile /run/ssh/users
PermitRootLogin prohibit-password
PasswordAuthentication no
UsePAM no
StrictModes no
PidFile none
KexAlgorithms curve25519-sha256
";

/// Keys for several nodes, with which root of each node can log in to the others by `ssh NAME`.
///
/// Needs the packages `openssh-client` and `openssh-server`, and addresses that the nodes can reach.
///
/// ```no_run
/// # fn main() -> Result<(), uml_lab::Error> {
/// # let lab = uml_lab::Lab::builder().start()?;
/// let hosts = [("node1", "10.0.254.1"), ("node2", "10.0.254.2")];
/// let ssh = uml_lab::Ssh::new(&lab.node("node1"), &hosts)?;
/// for (name, _) in hosts {
///     ssh.serve(&lab.node(name), str::to_owned)?; // again after each boot
/// }
/// lab.node("node1").run_ok(["ssh", "node2", "true"])?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Ssh {
    hosts: Vec<Host>,
}

#[derive(Clone, Debug)]
struct Host {
    name: String,
    address: String,
    user: Key,
    host: Key,
}

#[derive(Clone, Debug)]
struct Key {
    private: Vec<u8>,
    public: String,
}

impl Ssh {
    /// Creates the keys by `ssh-keygen` in a running node. `hosts` are names and addresses.
    ///
    /// # Errors
    ///
    /// The errors of [`Node::run_ok`].
    pub fn new(node: &Node, hosts: &[(&str, &str)]) -> Result<Self> {
        node.run_ok(["mkdir", "-p", DIR])?;
        let key = |path: String| -> Result<Key> {
            node.run_ok(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", &path])?;
            let public = node.read_file(format!("{path}.pub"))?;
            Ok(Key {
                private: node.read_file(&path)?,
                public: String::from_utf8_lossy(&public).into_owned(),
            })
        };
        let hosts = hosts.iter().map(|(name, address)| {
            Ok(Host {
                name: (*name).to_owned(),
                address: (*address).to_owned(),
                user: key(format!("{DIR}/{name}-user"))?,
                host: key(format!("{DIR}/{name}-host"))?,
            })
        });
        Ok(Ssh {
            hosts: hosts.collect::<Result<_>>()?,
        })
    }

    /// Gives a node its keys and starts its sshd. Call it after each boot. `line` converts the public key of another
    /// node to its line in `authorized_keys`, which may restrict the key.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`] for a node without keys; the errors of [`Node::run_ok`]; an error if sshd does not
    /// answer.
    pub fn serve(&self, node: &Node, mut line: impl FnMut(&str) -> String) -> Result<()> {
        let own = self.hosts.iter().find(|h| h.name == node.name());
        let own = own.ok_or_else(|| {
            Error::new(ErrorKind::Invalid, "ssh").detail(format!("{} has no keys", node.name()))
        })?;
        let (mut users, mut known, mut config) = (String::new(), String::new(), String::new());
        for host in &self.hosts {
            users.push_str(line(host.user.public.trim()).trim());
            users.push('\n');
            known.push_str(&format!("{} {}", host.name, host.host.public));
            config.push_str(&format!(
                "Host {0}\n  HostName {1}\n  HostKeyAlias {0}\n  User root\n  IdentityFile {DIR}/user\n  \
                 UserKnownHostsFile {DIR}/known\n",
                host.name, host.address
            ));
        }
        node.run_ok(["mkdir", "-p", DIR, "/run/sshd", "/etc/ssh"])?;
        node.write_file(format!("{DIR}/user"), own.user.private.clone(), 0o600)?;
        node.write_file(format!("{DIR}/host"), own.host.private.clone(), 0o600)?;
        node.write_file(format!("{DIR}/users"), users, 0o600)?;
        node.write_file(format!("{DIR}/known"), known, 0o644)?;
        node.write_file(format!("{DIR}/sshd_config"), SSHD, 0o600)?;
        // Not in root's home, which the lab of an ordinary user may not be able to read.
        node.write_file("/etc/ssh/ssh_config", config, 0o644)?;
        // sshd needs this user to drop its privileges. A bash started by sshd would read the .bashrc of the host's
        // root, which may take seconds.
        // The node of an unprivileged user cannot read the host's /etc/shadow, and sshd then refuses root.
        let accounts = "id sshd || echo sshd:x:105:65534::/run/sshd:/bin/false >>/etc/passwd; \
                        grep -qs ^root: /etc/shadow || { rm -f /etc/shadow; echo 'root:*:19000:0:99999:7:::' >/etc/shadow; }; \
                        sed -i '/^root:/s|:[^:]*$|:/bin/sh|' /etc/passwd";
        node.run_ok(["sh", "-c", accounts])?;
        // With -r, sshd does not execute itself again for each login, which is slow in these nodes.
        let sshd = ["/usr/sbin/sshd", "-Dre", "-f", "/run/ssh/sshd_config"];
        let server = node.spawn(sshd)?;
        let listens = ["sh", "-c", "grep -q ':0016 00000000:0000 0A' /proc/net/tcp"];
        for _ in 0..600 {
            if node.run(Command::from(listens))?.status.success() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        let status = format!("its sshd does not listen: {:?}", server.try_status());
        Err(Error::new(ErrorKind::Failed, "ssh").detail(status))
    }
}
