//! Who else has the watchdog that `failover-agent` is to use.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use node_ops::holders::Holder;
use node_ops::watchdog;

use ha_core::finding::{Code, Finding, Severity};
use ha_core::placement::{Resource, Watchdog};

/// Another program that has a watchdog, and how it lets it go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Other {
    who: String,
    remedy: String,
}

/// The programs that have a watchdog open now, and systemd if it will take it at the next boot.
pub(super) fn others(root: &Path) -> Vec<Other> {
    let mut held_by_systemd = false;
    let open = watchdog::holders().into_iter().filter_map(|holder| {
        let Holder::Process(process) = &holder else {
            return None;
        };
        let name = process.comm.to_string_lossy().into_owned();
        held_by_systemd |= name == "systemd";
        let remedy = match name.as_str() {
            "failover-agent" => return None,
            "systemd" => SYSTEMD.to_owned(),
            "watchdog" | "wd_keepalive" => {
                "systemctl disable --now watchdog wd_keepalive".to_owned()
            }
            "sbd" => "sbd is part of Pacemaker: use either Pacemaker or failover-agent".to_owned(),
            _ => format!("stop {name}"),
        };
        Some(Other {
            who: format!("{holder} has it open"),
            remedy,
        })
    });
    let mut all: Vec<Other> = open.collect();
    if let Some(set) = systemd(root)
        && !held_by_systemd
    {
        all.push(Other {
            who: format!("systemd takes it at the next boot ({set})"),
            remedy: SYSTEMD.to_owned(),
        });
    }
    all
}

const SYSTEMD: &str = "set RuntimeWatchdogSec=off under [Manager] in /etc/systemd/system.conf.d/zz-watchdog.conf, then `systemctl daemon-reexec`";

/// Where the last setting that counts is, if it makes systemd feed the watchdog.
fn systemd(root: &Path) -> Option<String> {
    // Highest precedence first: a file hides those of the same name in later directories.
    let dirs =
        ["etc", "run", "usr/local/lib", "usr/lib", "lib"].map(|dir| root.join(dir).join("systemd"));
    let main = dirs
        .iter()
        .map(|dir| dir.join("system.conf"))
        .find(|file| file.exists());
    let mut drop_ins = BTreeMap::new();
    for dir in &dirs {
        for entry in fs::read_dir(dir.join("system.conf.d"))
            .into_iter()
            .flatten()
            .flatten()
        {
            drop_ins.entry(entry.file_name()).or_insert(entry.path());
        }
    }
    drop_ins.retain(|_, file| file.extension().is_some_and(|e| e == "conf"));
    let files = main.into_iter().chain(drop_ins.into_values());
    let mut last = None;
    for file in files {
        let text = bounded_read::read(&file, bounded_read::Limit::CONFIG).unwrap_or_default();
        for line in String::from_utf8_lossy(&text).lines() {
            if let Some((key, value)) = line.split_once('=')
                && key.trim() == "RuntimeWatchdogSec"
            {
                let value = value.trim();
                let off = matches!(value, "" | "0" | "0s" | "off");
                last = (!off).then(|| format!("{}: {}", file.display(), line.trim()));
            }
        }
    }
    last
}

pub(super) fn findings(resource: &Resource, node: &str, others: &[Other]) -> Vec<Finding> {
    let wanted = resource.automatic.as_ref().map(|a| a.watchdog);
    let found = others.iter().filter_map(|other| {
        let evidence = format!("failover-agent cannot use the watchdog: {}", other.who);
        let finding = Finding::error(Code::WatchdogHeld, node, evidence, &other.remedy);
        let severity = match wanted? {
            Watchdog::Required => Severity::Error,
            Watchdog::Off => return None,
            _ => Severity::Warning,
        };
        Some(Finding {
            severity,
            ..finding
        })
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::Placement;

    #[test]
    fn watchdog_setting_in_a_systemd_drop_in_is_found_unless_it_is_masked() {
        for place in ["run", "usr/local/lib", "usr/lib"] {
            let root = tempfile::tempdir().unwrap();
            let write = |place: &str, text: &str| {
                let dir = root.path().join(place).join("systemd/system.conf.d");
                fs::create_dir_all(&dir).unwrap();
                fs::write(dir.join("40-board.conf"), text).unwrap();
            };
            write(place, "[Manager]\nRuntimeWatchdogSec=1m\n");
            assert!(systemd(root.path()).unwrap().contains(place));
            write("etc", "");
            assert_eq!(systemd(root.path()), None);
        }
    }

    #[test]
    fn watchdog_claimed_by_systemd_is_reported_if_the_agent_needs_the_device() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("etc/systemd/system.conf.d");
        fs::create_dir_all(&dir).unwrap();
        assert_eq!(systemd(root.path()), None);
        let main = root.path().join("etc/systemd/system.conf");
        fs::write(&main, "[Manager]\n#RuntimeWatchdogSec=off\n").unwrap();
        assert_eq!(systemd(root.path()), None);
        fs::write(&main, "[Manager]\nRuntimeWatchdogSec=30\n").unwrap();
        let set = systemd(root.path()).unwrap();
        assert!(set.ends_with("system.conf: RuntimeWatchdogSec=30"), "{set}");
        // A later file counts.
        fs::write(
            dir.join("10-off.conf"),
            "[Manager]\nRuntimeWatchdogSec = off\n",
        )
        .unwrap();
        assert_eq!(systemd(root.path()), None);
        fs::write(
            dir.join("20-on.conf"),
            "[Manager]\nRuntimeWatchdogSec=1min\n",
        )
        .unwrap();
        let others = others(root.path());
        let last = others.last().unwrap();
        assert!(last.who.contains("20-on.conf"), "{last:?}");

        let example = include_str!("../../examples/placement.toml");
        let mut resource = Placement::parse(example, "test")
            .unwrap()
            .resources
            .remove(0);
        let mut severities = |watchdog: Option<&str>| {
            let text = |word| {
                format!("engine = \"etcd\"\nendpoints = [\"http://a\"]\nwatchdog = \"{word}\"")
            };
            resource.automatic = watchdog.map(|word| toml::from_str(&text(word)).unwrap());
            let found = findings(&resource, "node1", &others[others.len() - 1..]);
            found.iter().map(|f| f.severity).collect::<Vec<_>>()
        };
        assert_eq!(severities(None), []);
        assert_eq!(severities(Some("off")), []);
        assert_eq!(severities(Some("automatic")), [Severity::Warning]);
        assert_eq!(severities(Some("required")), [Severity::Error]);
    }
}
