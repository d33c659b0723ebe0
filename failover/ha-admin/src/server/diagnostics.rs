//! Collects one node's part of a support bundle. Secrets are masked before they leave the node.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bounded_read::Limit;
use ha_core::secret::{Redactor, Secret, Withheld};
use ha_failover::journal::Journal;
use ha_failover::placement::{Fence, Local, Ready};
use ha_failover::setup::SetupFile;
use ha_failover::{Cluster, Resource, Result};
use node_ops::program::{self, Ended};
use serde::Serialize;

use crate::base::error::Context;

const TIMEOUT: Duration = Duration::from_secs(120);
const JOURNAL_RECORDS: usize = 10_000;
const MOUNTS: &str = "proc/self/mountinfo";
/// Files that have no settings of the administrator.
const SYSTEM_FILES: [&str; 7] = [
    "etc/os-release",
    "proc/drbd",
    "proc/loadavg",
    "proc/meminfo",
    "proc/partitions",
    "proc/uptime",
    "proc/version",
];
const OWN_COMMANDS: [(&str, &str); 3] = [
    ("version.txt", "--version"),
    ("status.txt", "status"),
    ("status.json", "--json status"),
];
const COMMANDS: [(&str, &str, &str); 7] = [
    ("kernel.log", "dmesg", ""),
    (
        "services.log",
        "journalctl",
        "--no-pager --utc --lines=10000 --unit=failover* --unit=ha-failover*",
    ),
    (
        "commands.log",
        "journalctl",
        "--no-pager --utc --lines=10000 --identifier=failover --identifier=drbd-helper",
    ),
    (
        "units.txt",
        "systemctl",
        "list-units --all --no-pager *failover*",
    ),
    ("addresses.txt", "ip", "address"),
    ("routes.txt", "ip", "route show table all"),
    ("pacemaker.txt", "crm_mon", "-1 -r -f"),
];

/// Returns file contents by relative path. `skipped.txt` lists what was not available.
pub(super) fn collect(host: &super::local::Local) -> Result<BTreeMap<String, String>> {
    let mut bundle = Collector::default();
    let placement = &host.placement;
    for (file, arguments) in OWN_COMMANDS {
        bundle.run(
            file,
            Command::new(&host.program)
                .arg("--placement")
                .arg(placement)
                .args(arguments.split(' ')),
        );
    }
    for (file, program, arguments) in COMMANDS {
        bundle.run(
            file,
            Command::new(program).args(arguments.split_whitespace()),
        );
    }
    for file in SYSTEM_FILES {
        if let Some(text) = bundle.read(&Path::new("/").join(file)) {
            bundle.withheld.add_harmless(&text);
            bundle.files.insert(file.to_owned(), text);
        }
    }
    if let Some(text) = bundle.read(&Path::new("/").join(MOUNTS)) {
        let mounts = SetupFile::masked(MOUNTS, &text, &mut bundle.withheld);
        bundle.files.insert(mounts.path, mounts.text);
    }
    let cluster = Cluster::load_to_stop(placement, None)
        .map_err(|e| bundle.add("placement", Err(e)))
        .ok();
    let local = cluster
        .as_ref()
        .map_or_else(Local::default, |cluster| cluster.placement().local.clone());
    bundle.add("placement-local.json", json(&local));
    bundle.add_drbd_conf(&local.drbd_conf);
    let resources = cluster
        .as_ref()
        .map_or(&[][..], |cluster| &cluster.placement().resources);
    for resource in resources {
        bundle.add_resource(resource, &local, JOURNAL_RECORDS / resources.len());
    }
    let files = SetupFile::collect(cluster.as_ref(), &mut bundle.withheld).or_else(|e| {
        bundle.add("the containers' configuration", Err(e));
        SetupFile::collect(None, &mut bundle.withheld)
    })?;
    let files = files.into_iter().filter(|file| file.link.is_none());
    bundle
        .files
        .extend(files.map(|file| (file.path, file.text)));
    Ok(bundle.finish())
}

#[derive(Default)]
struct Collector {
    /// Files that have only what is known to be harmless.
    files: BTreeMap<String, String>,
    /// Logs, output and records. They are masked last, when all secrets are known.
    reports: BTreeMap<String, String>,
    /// Knows what was masked in `files`.
    withheld: Withheld,
    /// Knows the configured secrets, which other programs may have logged.
    redactor: Redactor,
}

impl Collector {
    fn add(&mut self, file: &str, content: Result<String>) {
        let (file, text) = match content {
            Ok(text) => (file, text),
            Err(e) => ("skipped.txt", format!("{file}: {}\n", e.chain())),
        };
        self.reports
            .entry(file.to_owned())
            .or_default()
            .push_str(&text);
    }

    /// Reads a file, or lists it as skipped.
    fn read(&mut self, file: &Path) -> Option<String> {
        match bounded_read::read(file, Limit::CONFIG).context("cannot be read") {
            Ok(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            Err(e) => {
                self.add(&relative(file), Err(e));
                None
            }
        }
    }

    fn finish(self) -> BTreeMap<String, String> {
        let redact = |(path, text): (String, String)| (path, self.redactor.redact(&text));
        let reports = self.reports.into_iter().map(redact).map(|(path, text)| {
            let text = if path.ends_with(".json") {
                self.withheld.mask_json(&text)
            } else {
                self.withheld.mask_log(&text)
            };
            (path, text)
        });
        self.files.into_iter().map(redact).chain(reports).collect()
    }

    fn run(&mut self, file: &str, command: &mut Command) {
        let what = format!("cannot run {}", command.get_program().display());
        let output =
            program::run_for_output(command, TIMEOUT)
                .context(what)
                .map(|(ran, stdout)| {
                    let end = if matches!(ran.ended, Ended::Status(_)) {
                        ""
                    } else {
                        "\n(timed out)"
                    };
                    format!("{}{}{end}", String::from_utf8_lossy(&stdout), ran.said)
                });
        self.add(file, output);
    }

    fn add_drbd_conf(&mut self, path: &Path) {
        let config = drbd_conf::Config::load(path);
        let included = config.iter().flat_map(drbd_conf::Config::files);
        for file in std::collections::BTreeSet::from_iter(included.chain([path])) {
            let Some(text) = self.read(file) else {
                continue;
            };
            for range in drbd_conf::secret_values(&text) {
                self.redactor.add_candidate(text[range].trim_matches('"'));
            }
            let file = SetupFile::masked_drbd_conf(&relative(file), &text, &mut self.withheld);
            self.files.insert(file.path, file.text);
        }
    }

    fn add_resource(&mut self, resource: &Resource, local: &Local, records: usize) {
        let name = &resource.name;
        self.add(
            &format!("resources/{name}/placement.json"),
            json(&resource.canonical()),
        );
        let journal = Journal::in_dir(&local.state_dir.join(name)).read();
        let recent = journal
            .and_then(|all| json(&&all.records[all.records.len().saturating_sub(records)..]));
        // The digest of a placement with secrets is weak enough to find a short one.
        let canonical = resource.canonical().to_string();
        for text in recent.iter().chain([&canonical]) {
            let digests = text.split("\"digest\":").skip(1);
            let digests = digests.filter_map(|rest| rest.split('"').nth(1));
            digests.for_each(|digest| self.redactor.add_candidate(digest));
        }
        self.add(&format!("resources/{name}/journal.json"), recent);
        self.learn_secrets(resource);
    }

    fn learn_secrets(&mut self, resource: &Resource) {
        let redactor = &mut self.redactor;
        let mut files = Vec::from_iter(resource.automatic.iter().flat_map(|a| &a.password_file));
        match &resource.fence {
            Fence::Command {
                status, off, on, ..
            } => [status, off, on]
                .into_iter()
                .for_each(|argv| redactor.add_command(argv)),
            Fence::Agent { nodes, .. } => {
                for device in nodes.values() {
                    files.extend(device.secret_files.values());
                    let private = device
                        .parameters
                        .iter()
                        .filter(|(name, _)| !ha_failover::placement::is_public_parameter(name));
                    private.for_each(|(_, value)| redactor.add_candidate(value.expose()));
                }
            }
            _ => {}
        }
        resource
            .hooks
            .commands()
            .for_each(|(_, hook)| redactor.add_command(&hook.expose()));
        for container in &resource.containers {
            if let Some(Ready::Exec(argv)) = &container.ready {
                redactor.add_command(argv);
            }
        }
        files
            .into_iter()
            .flat_map(|file| Secret::read(file))
            .for_each(|secret| redactor.add(&secret));
    }
}

fn relative(file: &Path) -> String {
    file.to_string_lossy().trim_start_matches('/').to_owned()
}

fn json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string_pretty(value).context("cannot be encoded")
}
