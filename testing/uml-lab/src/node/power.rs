//! The power of a node: power cuts, and the switch by which nodes turn each
//! other off and on.

use std::sync::Arc;
use std::time::Duration;

use super::handle::Node;
use super::programs::AGENT;
use crate::command::Command;
use crate::error::{ErrorKind, Result};
use crate::inner::Inner;
use crate::link::Link;
use crate::protocol::ToNode;
use crate::timeline::EntryKind;

/// How long a power cut waits until the surviving part of the caches is
/// written.
const DESTAGE: Duration = Duration::from_secs(30);

impl Node {
    /// Cuts the node's power. Disks with a volatile cache ([`Disk::power_cut`])
    /// keep flushed data, and a part of the rest that the seed selects:
    /// nothing, a quarter, half, three quarters or all of it, in units of 4
    /// KiB. Other disks keep everything.
    ///
    /// The node continues while this part is written (about 0.1 s), so the
    /// power is cut at the end of the call. A node that hangs or does not
    /// answer is cut at once and keeps only flushed data. It is not an error if
    /// the node is down: the caches are empty then.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`] if it has no such disk, and the errors of
    /// [`Node::kill`].
    ///
    /// [`Disk::power_cut`]: crate::Disk::power_cut
    pub fn power_cut(&self, seed: u64) -> Result<()> {
        let disks = self.machine().disks.iter();
        let cached: Vec<&str> = disks
            .filter(|disk| disk.cached)
            .map(|disk| disk.name.as_str())
            .collect();
        if cached.is_empty() {
            return Err(self
                .error(ErrorKind::Invalid, "power cut")
                .detail("it has no disk with Disk::power_cut"));
        }
        if self.is_running() {
            let command = Command::new(AGENT)
                .arg("destage")
                .arg(seed.to_string())
                .args(cached);
            // The power is cut whatever the result is.
            let said = self.run(command.deadline(DESTAGE));
            let kept = said.map_or_else(|error| error.to_string(), |said| said.stdout_text());
            self.note(format!("power cut, seed {seed}: kept {}", kept.trim()));
        }
        self.lose("power cut", "its power was cut")
    }

    /// Handles a request to the power switch, in a thread of its own, because a
    /// node may switch itself off.
    pub(super) fn answer_power(&self, link: &Arc<Link>, id: u32, verb: &[u8], name: &[u8]) {
        let verb = String::from_utf8_lossy(verb).into_owned();
        let name = String::from_utf8_lossy(name).into_owned();
        let Ok(lab) = self.lab("power switch") else {
            return;
        };
        let text = format!("power switch: {verb} {name}");
        lab.journal
            .record(self.name(), EntryKind::PowerSwitch, text);
        let lab_of_switch = Arc::clone(&lab);
        let link = Arc::clone(link);
        let work = move || {
            let (code, text) = power(&lab_of_switch, &verb, &name);
            link.send(&ToNode::PowerReply {
                id,
                code,
                text: text.into_bytes(),
            });
        };
        if let Err(error) = lab.thread("power", work) {
            eprintln!("uml-lab: power switch: {error}");
        }
    }
}

/// Carries out a request to the power switch; returns exit code and text.
fn power(lab: &Arc<Inner>, verb: &str, name: &str) -> (u8, String) {
    let Some(index) = lab.find(name) else {
        return (1, format!("no node named {name:?}"));
    };
    let node = Node::new(lab, index);
    let result = match verb {
        "status" => {
            return if node.machine().is_off() {
                (2, "off".to_owned())
            } else {
                (0, "on".to_owned())
            };
        }
        "off" => node.kill(),
        "on" if !node.machine().is_off() => Ok(()),
        "on" => node.boot(),
        _ => return (1, format!("no verb {verb:?}: want status, off or on")),
    };
    match result {
        Ok(()) => (0, verb.to_owned()),
        Err(error) => (1, error.to_string()),
    }
}
