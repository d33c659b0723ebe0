//! Freshly installed machines: the programs, sshd and an administrator's login, but no configuration.

use testkit::{BOTH, Cluster, DEADLINE, FAILOVER, Run};
use uml_lab::Disk;

/// The lab shows the host's files, so root gets a home and ssh settings of its own.
const SYSTEM: &str = r#"set -e
rm -rf /etc/drbd.conf /etc/drbd.d /etc/ha-failover /etc/machine-id /etc/ssh/* /var/lib/ha-failover/* /var/lib/ha-failover/.config
mkdir -p /run/sshd /etc/ssh /etc/admin/.ssh
sed -i '/^root:/s|:[^:]*:[^:]*$|:/etc/admin:/bin/sh|' /etc/passwd
id sshd || echo sshd:x:105:65534::/run/sshd:/bin/false >>/etc/passwd
grep -qs ^root: /etc/shadow || { rm -f /etc/shadow; echo 'root:*:19000:0:99999:7:::' >/etc/shadow; }
printf '10.0.254.1 node1\n10.0.254.2 node2\n' >>/etc/hosts
printf 'UsePAM no\nStrictModes no\nPidFile none\nKexAlgorithms curve25519-sha256\n' >/etc/ssh/sshd_config
"#;

const NEW_IDENTITY: &str = "\
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
ssh-keygen -q -t ed25519 -N '' -C ann -f /etc/admin/.ssh/id_ed25519";

/// What a machine keeps on its system disk.
pub(crate) struct SystemDisk(Vec<u8>);

pub(crate) fn boot(name: &str, disks: &[Disk], etcd: bool) -> Option<Cluster> {
    let builder = Cluster::builder(name, "", "")
        .disks(disks)
        .packages(&testkit::SSH);
    let cluster = if etcd { builder.witness() } else { builder }.boot()?;
    for node in BOTH {
        install(&cluster, node, NEW_IDENTITY);
    }
    admit_administrator(&cluster);
    Some(cluster)
}

fn install(cluster: &Cluster, node: &str, identity: &str) {
    cluster.sh(
        node,
        &format!("{SYSTEM}{identity}\nln -sf {FAILOVER} /usr/local/sbin/failover"),
    );
    cluster.background(node, "/usr/sbin/sshd -D -e", "/run/sshd.log");
    cluster.eventually(node, "grep -q ':0016 00000000:0000 0A' /proc/net/tcp");
}

/// What `ssh-keygen -R` and `ssh-copy-id` do, in both directions.
pub(crate) fn admit_administrator(cluster: &Cluster) {
    for (node, peer) in [("node1", "node2"), ("node2", "node1")] {
        let [host, user] = [
            "/etc/ssh/ssh_host_ed25519_key.pub",
            "/etc/admin/.ssh/id_ed25519.pub",
        ]
        .map(|path| read(cluster, peer, path));
        cluster.sh(node, &format!("cd /etc/admin/.ssh; echo '{peer} {host}' >known_hosts; sed -i '/ ann$/d' authorized_keys; echo '{user}' >>authorized_keys"));
    }
}

pub(crate) fn power_off(cluster: &Cluster, node: &str) -> SystemDisk {
    cluster.sh(node, "cd /; tar cf /run/system.tar etc/admin etc/ssh etc/machine-id etc/drbd.* etc/ha-failover var/lib/ha-failover");
    let disk = SystemDisk(cluster.node(node).read_file("/run/system.tar").unwrap());
    cluster.node(node).kill().unwrap();
    disk
}

pub(crate) fn power_on(cluster: &Cluster, node: &str, disk: &SystemDisk) {
    cluster.reboot(node);
    cluster
        .node(node)
        .write_file("/run/system.tar", disk.0.clone(), 0o600)
        .unwrap();
    install(cluster, node, "tar xof /run/system.tar -C /");
}

pub(crate) fn reinstall(cluster: &Cluster, node: &str) {
    cluster.reboot(node);
    install(cluster, node, NEW_IDENTITY);
}

pub(crate) fn read(cluster: &Cluster, node: &str, path: &str) -> String {
    String::from_utf8(cluster.node(node).read_file(path).unwrap()).unwrap()
}

/// Runs `failover --json` with the words of `line`. A `~` is a space within a word.
pub(crate) fn failover(cluster: &Cluster, node: &str, line: &str) -> Run {
    let started = std::time::Instant::now();
    let words = Vec::from_iter(line.split_whitespace().map(|word| word.replace('~', " ")));
    let run = cluster.failover_within(
        node,
        &Vec::from_iter(words.iter().map(String::as_str)),
        3 * DEADLINE,
    );
    let test = std::thread::current();
    eprintln!(
        "{} {node}# {line}: {:?} in {:.1?}",
        test.name().unwrap_or_default(),
        run.status,
        started.elapsed()
    );
    run
}

#[track_caller]
pub(crate) fn ok(cluster: &Cluster, node: &str, line: &str) -> Run {
    failover(cluster, node, line).ok(line)
}

/// Kills a command at each of these points in turn, and then lets it finish.
#[track_caller]
pub(crate) fn resumed(cluster: &Cluster, node: &str, line: &str, points: &[&str]) -> Run {
    for point in points {
        let killed = failover(cluster, node, &format!("--die-at {point} {line}"));
        assert_eq!(killed.status, None, "{point}: {killed:#?}");
    }
    ok(cluster, node, line)
}
