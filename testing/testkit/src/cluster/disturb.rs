//! Damages data and interrupts operations, and checks what that leaves behind.

use std::time::Duration;

use uml_lab::Command;

use super::nodes::Cluster;
use super::wait::DEADLINE;

/// Configures the programs that `drbd-helper` runs.
const HANDLERS: &str = "/etc/ha-failover/handlers.toml";

impl Cluster {
    /// Writes a file into the store, and returns its checksum.
    pub fn write_test_file(&self, node: &str) -> String {
        self.sh(
            node,
            "/bin/busybox yes precious | /bin/busybox head -c 8388608 > /srv/store1/precious; /bin/busybox sync",
        );
        self.test_file_checksum(node)
    }

    /// The current checksum of the test file.
    pub fn test_file_checksum(&self, node: &str) -> String {
        self.sh(node, "/bin/busybox md5sum /srv/store1/precious")
    }

    /// Overwrites 128 KiB of the test file on a node's backing disk, bypassing DRBD.
    pub fn corrupt_test_file(&self, node: &str) {
        let disk = std::fs::read(self.node(node).disk_path(0)).unwrap();
        let pattern = b"precious\nprecious\nprecious\n";
        let of_file: Vec<usize> = disk
            .chunks(4096)
            .enumerate()
            .filter(|(_, block)| block.windows(pattern.len()).any(|w| w == pattern))
            .map(|(n, _)| n)
            .collect();
        let at = of_file[of_file.len() / 2];
        let rot = format!(
            "/bin/busybox dd if=/dev/urandom of=/dev/ubda bs=4096 seek={at} count=32 conv=notrunc,fsync 2>/dev/null"
        );
        self.sh(node, &rot);
    }

    /// Blocks the `after-resync-target` handler, so that the node does not report the end of a resync to its source.
    pub fn pause_resync_completion(&self, node: &str) {
        let holds = "[after-resync-target]\ndeadline_s = 1000\nrun = [\"/bin/busybox\", \"sh\", \"-c\", \
                     \": >/run/ended; until [ -e /run/report ]; do /bin/busybox sleep 0.2; done\"]\n";
        let node = self.node(node);
        node.write_file(HANDLERS, holds, 0o644).unwrap();
    }

    /// Waits for that handler, gives observers `looks` to notice, calls `cut`, and releases the handler.
    /// The node ends up UpToDate while its source still considers it Inconsistent.
    pub fn cut_before_resync_completion(&self, node: &str, looks: Duration, cut: impl FnOnce()) {
        let ended = "until [ -e /run/ended ]; do /bin/busybox sleep 0.2; done";
        // Pacemaker may have to start first, and then to bring the resource up.
        let waits = Command::new("/bin/busybox")
            .args(["sh", "-c", ended])
            .deadline(4 * DEADLINE);
        self.node(node).run_ok(waits).unwrap();
        std::thread::sleep(looks);
        cut();
        self.sh(node, &format!("/bin/busybox rm {HANDLERS}; : >/run/report"));
    }

    /// The answer of `drbd-helper` when the kernel asks whether the peer of r0 is off.
    pub fn fence_peer(&self, node: &str) -> Option<i32> {
        let helper = self.program("drbd-helper");
        let peer = if node == "node1" {
            "10.0.254.2"
        } else {
            "10.0.254.1"
        };
        let command = Command::new(helper)
            .args(["fence-peer", "r0"])
            .env("DRBD_PEER_ADDRESS", peer)
            .deadline(DEADLINE);
        self.node(node).run(command).unwrap().status.code()
    }

    /// Asserts that a killed `failover` left no process, lock or valid fence marker.
    pub fn assert_dead(&self, node: &str, case: &str) {
        let script = "\
            /bin/busybox pidof failover && echo process; \
            for lock in /var/lib/ha-failover/r*/lock; do /usr/bin/flock -n $lock /bin/busybox true || echo $lock; done; \
            true";
        // A killed process may need a moment to end.
        let mut left = String::new();
        for _ in 0..50 {
            left = self.sh(node, script);
            if left.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        assert!(left.is_empty(), "{case}: {node}: {left}");
        let answer = self.fence_peer(node);
        let marker = "the marker of a dead process counts";
        assert_eq!(answer, Some(1), "{case}: {node}: {marker}");
    }

    /// Asserts that no node has leftover markers, mounts or partial files.
    pub fn assert_clean(&self, case: &str) {
        for node in &self.names {
            if !self.node(node).is_running() {
                continue;
            }
            let left = self.sh(
                node,
                "/bin/busybox ls -A /run/ha-failover/fenced 2>/dev/null; \
                 /bin/busybox grep rescue /proc/mounts; \
                 /bin/busybox find /var/lib/ha-failover -name '*.new'; \
                 /bin/busybox find /srv -maxdepth 4 -name '*.restoring'; \
                 true",
            );
            assert!(left.is_empty(), "{case}: {node}: {left}");
            self.assert_dead(node, case);
        }
    }

    /// Sends a signal to the main process of `failover`.
    pub fn signal(&self, node: &str, signal: &str) {
        self.signal_by_parent(node, signal, "!");
    }

    /// Sends a signal to the worker process of `failover`.
    pub fn signal_worker(&self, node: &str, signal: &str) {
        self.signal_by_parent(node, signal, "");
    }

    /// To each `failover` whose parent is one as well, or with `not` to the others.
    fn signal_by_parent(&self, node: &str, signal: &str, not: &str) {
        let script = format!(
            "for p in $(/bin/busybox pidof failover); do \
               read -r stat < /proc/$p/stat; set -- ${{stat##*) }}; \
               if {not} /bin/busybox pidof failover | /bin/busybox grep -qw $2; then kill -{signal} $p; fi; done"
        );
        self.node(node)
            .run_ok(["/bin/busybox", "sh", "-c", &script])
            .unwrap();
    }
}
