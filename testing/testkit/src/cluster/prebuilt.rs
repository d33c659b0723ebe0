//! Starts a cluster from the disks and state directories of an earlier one.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use super::nodes::Cluster;
use crate::workspace::PROGRAM_DIR;

/// An image that is older belongs to programs that have probably been built again.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);

impl Cluster {
    /// Has the result of [`serve`](Self::serve), a stop and another start. The first call for a configuration, kernel
    /// and build of the programs stores an image below the target directory, and later ones copy it.
    pub fn serve_prebuilt(&self) {
        let image = self.image_path();
        if image.exists() {
            self.copy_image(
                r#"dd if="$1/disk" of="$2" bs=1M conv=sparse,notrunc status=none; cp -a "$1/state/." "$3""#,
                &image,
            );
        } else {
            self.store_image(&image);
        }
        self.on_all(&["up", "r0"]);
        self.await_in_sync("node1");
        self.failover_ok("node1", &["start", "r0"]);
    }

    fn image_path(&self) -> PathBuf {
        let mut key = DefaultHasher::new();
        (&self.drbd_conf, &self.placement, &self.names).hash(&mut key);
        let size = fs::metadata(self.node("node1").disk_path(0)).unwrap().len();
        let lab = ["LAB_KERNEL", "LAB_MODULES", "LAB_ROOT"].map(env::var_os);
        (size, lab).hash(&mut key);
        for program in [self.program("failover"), env::current_exe().unwrap()] {
            let modified = fs::metadata(&program).unwrap().modified().unwrap();
            (program, modified).hash(&mut key);
        }
        Path::new(PROGRAM_DIR).join(format!("prebuilt/{:016x}", key.finish()))
    }

    fn store_image(&self, image: &Path) {
        let all = image.parent().unwrap();
        fs::create_dir_all(all).unwrap();
        for other in fs::read_dir(all).unwrap().flatten() {
            let modified = other.metadata().and_then(|data| data.modified());
            if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > LIFETIME)) {
                // Another process may be deleting it too.
                let _ = fs::remove_dir_all(other.path());
            }
        }
        self.serve();
        self.failover_ok("node1", &["stop", "r0"]);
        for node in self.names.iter().rev() {
            self.failover_ok(node, &["down", "r0"]);
        }
        let new = tempfile::tempdir_in(all).unwrap();
        self.copy_image(
            r#"mkdir "$1"; cp --sparse=always "$2" "$1/disk"; cp -a "$3" "$1/state""#,
            new.path(),
        );
        let renamed = fs::rename(new.path(), image);
        // Another process may have been faster.
        assert!(image.exists(), "{}: {renamed:?}", image.display());
    }

    /// Runs a script on the host for each node, with its part of the image, its disk and its state directory.
    fn copy_image(&self, script: &str, image: &Path) {
        for name in &self.names {
            let node = self.node(name);
            let paths = [
                image.join(name),
                node.disk_path(0).into(),
                node.keep_path(0),
            ];
            let status = Command::new("sh")
                .args(["-ec", script, "sh"])
                .args(paths)
                .status();
            assert!(status.unwrap().success(), "{script}");
        }
    }
}
