//! The console log of each container. It is in the store, so it moves with the container.

use std::io::Write;
use std::path::{Path, PathBuf};

use lxc_rs::{Container, StartOptions};
use node_ops::files;

use ha_core::model::records::ledger::STORE_DIR;
use ha_core::placement::Resource;
use ha_core::stored;

/// The size at which liblxc begins a new file. It keeps one older file.
const LARGEST: u64 = 512 << 10;

/// The older and the present file of a container's console log. Either may be missing.
#[must_use]
pub fn console_logs(resource: &Resource, container: &str) -> [PathBuf; 2] {
    let dir = resource.mount.join(STORE_DIR).join(stored::CONSOLE.name);
    [".log.1", ".log"].map(|ending| dir.join(format!("{container}{ending}")))
}

pub(super) struct ConsoleLog {
    files: [PathBuf; 2],
}

impl ConsoleLog {
    pub(super) fn of(resource: &Resource, container: &str) -> Self {
        ConsoleLog {
            files: console_logs(resource, container),
        }
    }

    /// Adds a line of our own. Returns whether the log can be written, which must never prevent a start.
    pub(super) fn remark(&self, text: &str) -> bool {
        let [older, present] = &self.files;
        let line = format!("\n-- {}: {text} --\n", ha_core::clock::wall_clock());
        // liblxc stops logging if it finds a file that is already too large.
        if (present.metadata()).is_ok_and(|it| it.len() + line.len() as u64 >= LARGEST) {
            let _ = std::fs::rename(present, older);
        }
        files::make_dirs(
            present.parent().unwrap_or(Path::new("/")),
            files::PRIVATE_DIR,
        )
        .and_then(|()| files::open_append(present))
        .is_ok_and(|mut file| file.write_all(line.as_bytes()).is_ok())
    }

    /// Records a start, and has liblxc copy the console here unless the container's configuration says otherwise.
    pub(super) fn begin(
        &self,
        container: &Container,
        remark: &str,
        options: StartOptions,
    ) -> StartOptions {
        let item = |key| {
            container
                .config_item(key)
                .ok()
                .flatten()
                .filter(|it| !it.is_empty())
        };
        let is_configured = item("lxc.console.logfile")
            .or(item("lxc.console.path"))
            .is_some();
        if is_configured {
            self.remark(&format!(
                "{remark}; its configuration sends the console elsewhere"
            ));
        }
        if is_configured || !self.remark(remark) {
            return options;
        }
        options
            .config("lxc.console.logfile", &self.files[1])
            .config("lxc.console.size", LARGEST.to_string())
            .config("lxc.console.rotate", "1")
    }
}
