//! Stand-ins for what `failover enable` needs around a node: systemd, a fence device and a receiver of notifications.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;

use crate::build::read;
use crate::cluster::{Cluster, require_node};
use crate::freeze::{download, save};

pub(crate) const FENCE_AGENT: &str = "/run/fence-agent";
/// The only password that the fence agent accepts, and the token for the receiver.
pub(crate) const SECRET: &str = "test-only";
pub(crate) const RECEIVER: &str = "127.0.0.1:8080";
/// The headers that the receiver has got.
pub(crate) const NOTIFICATIONS: &str = "/run/notifications";

/// Enables any unit, but runs only the agent and etcd's member.
const SYSTEMCTL: &str = r#"#!/bin/sh
wants=/etc/systemd/system/multi-user.target.wants
start() {
    case $1 in
    failover-agent*)
        /bin/busybox pidof failover-agent >/dev/null ||
            setsid -f /usr/lib/ha-failover/failover-agent >>/run/agent.log 2>&1 </dev/null ;;
    *-etcd.service)
        mkdir /run/member-runs 2>/dev/null || return 0
        # The timer slack keeps Go's scheduler from spinning in a user-mode kernel.
        echo 20000000 >/proc/$$/timerslack_ns
        set -a; . "$(sed -n 's/^EnvironmentFile=//p' "/etc/systemd/system/$1")"
        setsid -f $(sed -n 's/^ExecStart=//p' "/etc/systemd/system/$1") >>/run/etcd.log 2>&1 </dev/null ;;
    esac
}
stop() {
    case $1 in failover-agent*)
        pid=$(/bin/busybox pidof failover-agent) && kill $pid
        while /bin/busybox pidof failover-agent >/dev/null; do sleep 0.1; done ;;
    esac
}
verb=$1; shift
[ "$verb" != list-units ] || exec ls $wants
for unit; do
    case $verb:$unit in
    *:--now) now=1 ;;
    *:-*) ;;
    enable:*) ln -sf "../$unit" $wants; [ -z "$now" ] || start "$unit" ;;
    disable:*) rm -f "$wants/$unit"; stop "$unit" ;;
    try-restart:*) stop "$unit"; start "$unit" ;;
    esac
done
"#;

const SYSTEMD_RUN: &str = "#!/bin/sh\nwhile [ \"$1\" != -- ]; do shift; done\nshift\nexec \"$@\"\n";

/// The units that the host has enabled are not the node's.
const SET_UP: &str = "set -e
mkdir -p /etc/systemd/system; mount -t tmpfs none /etc/systemd/system
mkdir -p /run/systemd/system /run/ha-failover-shutdown /etc/systemd/system/multi-user.target.wants
id etcd || { echo etcd:x:990: >>/etc/group; echo etcd:x:990:990::/:/bin/false >>/etc/passwd; }";

pub(crate) fn install(cluster: &Cluster) {
    let fence_agent = format!(
        r#"#!/bin/sh
while IFS== read -r name value; do
    case $name in action) action=$value ;; plug) plug=$value ;; password) password=$value ;; esac
done
[ "$password" = {SECRET} ] && /run/lab/power "$action" "$plug"
"#
    );
    testkit::side_by_side(cluster.lab.nodes(), |node| {
        let node = node.name();
        cluster.put(node, "/usr/bin/systemctl", SYSTEMCTL);
        cluster.put(node, "/usr/bin/systemd-run", SYSTEMD_RUN);
        cluster.put(node, FENCE_AGENT, &fence_agent);
        cluster.put(node, "/run/secret", SECRET);
        cluster.sh(node, SET_UP);
    });
}

/// Accepts each notification, and logs its headers.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_accepts_notifications_and_logs_their_headers() {
    require_node();
    let listener = TcpListener::bind(RECEIVER).unwrap();
    let mut log = File::create(NOTIFICATIONS).unwrap();
    for client in listener.incoming().map(Result::unwrap) {
        let (mut request, mut length) = (BufReader::new(&client), 0);
        let lines = request.by_ref().lines().map(Result::unwrap);
        for header in lines.take_while(|line| !line.is_empty()) {
            writeln!(log, "{header}").unwrap();
            if let Some(value) = header.to_lowercase().strip_prefix("content-length: ") {
                length = value.parse().unwrap();
            }
        }
        request.read_exact(&mut vec![0; length]).unwrap();
        let response = "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
        (&client).write_all(response.as_bytes()).unwrap();
    }
}

pub(crate) fn start_receivers(cluster: &Cluster) {
    testkit::side_by_side(testkit::BOTH, |node| {
        cluster.start_helper(
            node,
            "services::inner_helper_process_accepts_notifications_and_logs_their_headers",
            NOTIFICATIONS,
        )
    });
}

/// Saves directories of a node, and the names of its enabled units. The place says that their keys protect nothing.
pub(crate) fn save_settings(cluster: &Cluster, node: &str, directories: &[&str], dir: &Path) {
    let dir = dir.join("test-only");
    for from in directories {
        download(cluster, node, from, &dir.join(node).join(&from[1..]));
    }
    let units = cluster.sh(node, "systemctl list-units");
    save(&dir.join(format!("{node}.units")), units.as_bytes());
}

/// Copies the saved files to a node, and returns the units that were enabled there.
pub(crate) fn restore_settings(cluster: &Cluster, node: &str, dir: &Path) -> String {
    let dir = dir.join("test-only");
    let copy = format!("umask 077; cp -r '{}/{node}/.' /", dir.display());
    cluster.shell(node, &copy);
    read(dir.join(format!("{node}.units"))).replace('\n', " ")
}
