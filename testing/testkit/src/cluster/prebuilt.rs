//! Starts a cluster from the disks and state directories of an earlier one.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use nix::fcntl::{Flock, FlockArg};

use super::config::BOTH;
use super::nodes::Cluster;
use crate::workspace::PROGRAM_DIR;

/// An image that is older belongs to programs that have probably been built again.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// These scripts get a node's part of the image, its state directory and its disks.
const SAVE: &str =
    r#"image=$1; mkdir "$1"; cp -a "$2" "$1/state"; shift 2; cp --sparse=always "$@" "$image""#;
const RESTORE: &str = r#"image=$1; cp -a "$1/state/." "$2"; shift 2
for disk; do dd if="$image/${disk##*/}" of="$disk" bs=1M conv=sparse,notrunc status=none; done"#;

impl Cluster {
    /// Brings `r0` into service on node1, with its container and both replicas in sync.
    ///
    /// The first call for a configuration, container, kernel and build of the programs stores an image below the target
    /// directory, and later ones copy it. It has each node's state directory and the disks that drbd.conf names.
    pub fn serve(&self) {
        if !self.fits_an_image() {
            return self.serve_from_scratch();
        }
        let image = self.image_path();
        fs::create_dir_all(image.parent().unwrap()).unwrap();
        // Tests that begin together wait for the first one's image.
        let lock = fs::File::create(image.with_extension("lock")).unwrap();
        let lock = Flock::lock(lock, FlockArg::LockExclusive).unwrap();
        if image.exists() {
            self.copy_image(RESTORE, &image);
        } else {
            self.store_image(&image);
        }
        drop(lock);
        self.on_all(&["up", "r0"]);
        self.await_in_sync("node1");
        self.failover_ok("node1", &["start", "r0"]);
    }

    /// Whether two nodes use whole disks of the lab, without a write cache that would hide what the host copies.
    fn fits_an_image(&self) -> bool {
        let is_whole = |name: &str| name.starts_with("ubd") && name.get(4..5) == Some(";");
        let mut devices = self.drbd_conf.split("/dev/").skip(1);
        self.names == BOTH
            && devices.all(|name| name.starts_with("drbd") || is_whole(name))
            && self.try_sh("node1", "ls /sys/block/loop*/loop").is_empty()
    }

    fn image_path(&self) -> PathBuf {
        let mut key = DefaultHasher::new();
        let inputs = "cd /run; md5sum $(find app.config rootfs /etc/drbd.conf /etc/ha-failover -type f | sort)";
        (self.sh("node1", inputs), &self.names).hash(&mut key);
        let disks = self.names.iter().flat_map(|node| self.drbd_disks(node));
        let sizes = Vec::from_iter(disks.map(|disk| fs::metadata(disk).unwrap().len()));
        let lab = ["LAB_KERNEL", "LAB_MODULES", "LAB_ROOT"].map(env::var_os);
        (sizes, lab).hash(&mut key);
        let program = self.program("failover");
        let modified = fs::metadata(&program).unwrap().modified().unwrap();
        (program, modified).hash(&mut key);
        Path::new(PROGRAM_DIR).join(format!("prebuilt/{:016x}", key.finish()))
    }

    fn store_image(&self, image: &Path) {
        let all = image.parent().unwrap();
        for other in fs::read_dir(all).unwrap().flatten() {
            let modified = other.metadata().and_then(|data| data.modified());
            if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > LIFETIME)) {
                // Another process may be deleting it too.
                let _ = fs::remove_dir_all(other.path()).or_else(|_| fs::remove_file(other.path()));
            }
        }
        self.create_store();
        self.on_all(&["wait-sync", "r0"]);
        self.failover_ok("node1", &["stop", "r0"]);
        for node in self.names.iter().rev() {
            self.failover_ok(node, &["down", "r0"]);
        }
        let new = tempfile::tempdir_in(all).unwrap();
        self.copy_image(SAVE, new.path());
        fs::rename(new.path(), image).unwrap();
    }

    /// The host's files of those disks of a node that drbd.conf names.
    fn drbd_disks(&self, node: &str) -> Vec<PathBuf> {
        let is_named =
            |(_, letter): &(usize, char)| self.drbd_conf.contains(&format!("/dev/ubd{letter}"));
        let named = ('a'..='o').enumerate().filter(is_named);
        Vec::from_iter(named.map(|(n, _)| self.node(node).disk_path(n).to_owned()))
    }

    /// Runs [`SAVE`] or [`RESTORE`] on the host, for each node.
    fn copy_image(&self, script: &str, image: &Path) {
        for name in &self.names {
            let status = Command::new("sh")
                .args(["-ec", script, "sh"])
                .args([image.join(name), self.node(name).keep_path(0)])
                .args(self.drbd_disks(name))
                .status();
            assert!(status.unwrap().success(), "{script}");
        }
    }
}
