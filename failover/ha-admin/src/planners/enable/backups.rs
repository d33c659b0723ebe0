//! `enable backups`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;

use ha_failover::{Code, Error, Finding, Resource, Result};

use super::prerequisites::begin;
use crate::action::Action;
use crate::base::error::{Context, refusal, usage};
use crate::base::hash::fnv1a;
use crate::base::ssh::bare_key;
use crate::base::ssh::quoted;
use crate::base::system::run;
use crate::ensemble::Machine;
use crate::model::backup_program::Place;
use crate::model::backup_settings::{other_options, spelled, spelling_in, target, with_values};
use crate::model::named::{BACKUP_HOST_KEYS, BACKUP_KEY, NamedFile, backup_settings};
use crate::model::units::backup_timers;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change, NodeChange, Stage};
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

pub(crate) const HOST_ALIAS: &str = "ha-failover-backup";
const HOST_KEYS: &str = include_str!("backups/host_keys.sh");
const KEY_FUNCTIONS: &str = include_str!("backups/key.sh");

/// Where backups go: `DIR`, or `[USER@]HOST:DIR`. Each store gets a directory below it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupTarget {
    host: Option<String>,
    dir: String,
}

/// Whether a word means the same in a settings file, to systemd and to a shell.
fn is_literal(word: &str) -> bool {
    !word.starts_with('-')
        && word
            .chars()
            .all(|c| c.is_alphanumeric() || "/._-+@:".contains(c))
}

impl BackupTarget {
    /// Settings with this [`retention`], which a later `enable backups` keeps.
    pub(crate) fn settings(&self, resource: &Resource, retention: &str) -> Result<String> {
        let own_login = EnableBackups {
            target: self.clone(),
            install_key: false,
        };
        own_login.settings(resource, Some(with_values(retention, &paths(resource)?)))
    }

    /// The directory of a store, with root's own login.
    pub(crate) fn place(&self, resource: &str) -> Place {
        let ssh = self
            .host
            .iter()
            .flat_map(|host| ["ssh", "-o", "BatchMode=yes", host]);
        Place::Directory(
            format!("{}/{resource}", self.dir).into(),
            ssh.map(str::to_owned).collect(),
        )
    }
}

impl std::fmt::Display for BackupTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.host.iter().try_for_each(|host| write!(f, "{host}:"))?;
        f.write_str(if self.dir.is_empty() { "/" } else { &self.dir })
    }
}

impl FromStr for BackupTarget {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (host, dir) = match text.split_once(":/").filter(|_| !text.starts_with('/')) {
            Some((host, dir)) => (Some(host.replace(['[', ']'], "")), format!("/{dir}")),
            None => (None, text.to_owned()),
        };
        if !dir.starts_with('/')
            || dir.starts_with("//")
            || !is_literal(&dir)
            || host
                .as_ref()
                .is_some_and(|host| host.is_empty() || !is_literal(host))
        {
            return Err(usage(
                "expected /DIR or [USER@]HOST:/DIR, of letters, digits and `._-+`",
            ));
        }
        Ok(BackupTarget {
            host,
            dir: dir.trim_end_matches('/').to_owned(),
        })
    }
}

/// Schedules backups of all stores as stream files, and takes the first.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EnableBackups {
    /// Where they go.
    pub target: BackupTarget,
    /// Whether to install a key on the host. Otherwise root on each node must be able to log in there. The default is true.
    pub install_key: bool,
}

/// The nodes' login on the backup host.
pub(crate) struct Login {
    pub(crate) private_key: Vec<u8>,
    pub(crate) public_key: String,
    pub(crate) host_keys: Vec<String>,
    /// The script that confines the key.
    pub(crate) forced_command: String,
}

impl Login {
    /// Keeps the `present` key, if there is one.
    pub(crate) fn prepare(
        hosts: &Hosts,
        host: &str,
        present: Option<&NamedFile>,
        forced_command: String,
    ) -> Result<Self> {
        let printed = hosts.run_script(host, HOST_KEYS)?;
        let host_keys = BTreeSet::from_iter(
            printed
                .lines()
                .filter_map(|line| bare_key(line.strip_prefix("key=")?).ok()),
        );
        if host_keys.is_empty() {
            return Err(usage("its host keys cannot be read")
                .remedy("give root on each node a login there, and add --own-login"));
        }
        let dir = tempfile::tempdir().context("cannot create a key")?;
        let key = dir.path().join("key");
        match present {
            Some(file) => node_ops::files::replace(&key, &file.content)
                .context("cannot read the present key")?,
            None => drop(run(Command::new("ssh-keygen")
                .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                .arg(&key))?),
        }
        Ok(Login {
            public_key: bare_key(&run(Command::new("ssh-keygen")
                .args(["-y", "-P", "", "-f"])
                .arg(&key))?)?,
            private_key: bounded_read::read(&key, bounded_read::Limit::CREDENTIAL)
                .context("cannot create a key")?,
            host_keys: host_keys.into_iter().collect(),
            forced_command,
        })
    }

    /// A script that calls one of the [`KEY_FUNCTIONS`] with the key, its gate and `more` arguments.
    fn script(&self, function: &str, more: &[&str]) -> String {
        let key = format!("{} {HOST_ALIAS}", self.public_key);
        let id = fnv1a(self.public_key.as_bytes());
        let gate = format!(".ssh/{HOST_ALIAS}-{id:016x}");
        let arguments = [&*key, &*gate].into_iter().chain(more.iter().copied());
        let arguments = Vec::from_iter(arguments.map(quoted)).join(" ");
        format!("{KEY_FUNCTIONS}{function} {arguments}\n")
    }

    pub(crate) fn revoke_script(&self) -> String {
        self.script("revoke", &[])
    }

    pub(crate) fn authorize_script(&self, dir: &str) -> String {
        self.script("authorize", &[&self.forced_command, dir])
    }
}

fn paths(resource: &Resource) -> Result<[(&'static str, String); 3]> {
    let literal = |path: &Path| {
        let text = path
            .to_str()
            .filter(|text| is_literal(text))
            .map(str::to_owned);
        text.ok_or_else(|| {
            usage(format!("{} has special characters", path.display()))
                .remedy("write the backup settings by hand")
        })
    };
    let store = literal(&resource.mount)?;
    // In the lxcpath, only a name with a dot cannot be a container's.
    let dot =
        if node_ops::paths::resolve_outside(&resource.lxcpath, &resource.mount) == resource.mount {
            "."
        } else {
            ""
        };
    Ok([
        ("STORE", store.clone()),
        ("LXCPATH", literal(&resource.lxcpath)?),
        ("SNAPSHOTS", format!("{store}/{dot}backups")),
    ])
}

/// Gives a new store the settings of `model`. Returns the timers to enable.
pub(crate) fn inherit(
    plan: &mut Plan<'_>,
    change: &mut Change<'_>,
    model: &Resource,
    name: &str,
) -> Result<BTreeSet<String>> {
    let placement = change.local().placement()?;
    let (resource, path) = (placement.resource(name)?, backup_settings(name));
    let is_scheduled = |change: &&mut NodeChange<'_>| {
        backup_timers(&model.name)
            .iter()
            .any(|timer| change.node.has_enabled(timer))
    };
    let mut inherited = BTreeSet::new();
    for node in change.nodes.iter_mut().filter(is_scheduled) {
        let text = node
            .file(backup_settings(&model.name))
            .map(NamedFile::text)
            .unwrap_or_default();
        let [old, new] = [&model.name, name].map(|name| format!("/{name} --files"));
        let Some(target) = spelling_in(&text, "TARGET").filter(|target| target.contains(&old))
        else {
            let problem = format!(
                "the backup settings of {} cannot be adapted to it, so it gets no backups",
                model.name
            );
            plan.finding(Finding::warning(
                Code::RequirementMissing,
                name,
                problem,
                "run `failover enable backups --to ...` afterwards",
            ));
            continue;
        };
        if node.file(&path).is_none() {
            let mut values = Vec::from(paths(resource)?);
            values.extend([
                ("CONTAINERS", String::new()),
                ("TARGET", target.replacen(&old, &new, 1)),
            ]);
            node.write(&path, Some(NamedFile::private(with_values(&text, &values))));
        }
        inherited = backup_timers(name);
    }
    Ok(inherited)
}

impl EnableBackups {
    /// Backs up to `target`.
    #[must_use]
    pub fn new(target: BackupTarget) -> Self {
        EnableBackups {
            target,
            install_key: true,
        }
    }

    /// Logs in to the backup host, and plans the change. It is rolled back unless each node can write there.
    ///
    /// # Errors
    ///
    /// If the target is in a store, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        survey.read_named(hosts, [])?;
        let present = survey
            .nodes
            .iter()
            .find_map(|node| node.named.get(BACKUP_KEY));
        let host = self.target.host.as_ref().filter(|_| self.install_key);
        let nodes = survey.data_nodes();
        // The plan refuses a node without the package.
        let asked = nodes
            .first()
            .filter(|_| host.is_some() && nodes.iter().all(|node| node.inventory.has_backup));
        let forced_command = asked
            .map(|node| hosts.get(&node.name)?.call(call::ForcedCommand))
            .transpose()?;
        let login = host.zip(forced_command).map(|(host, forced_command)| {
            Login::prepare(hosts, host, present, forced_command)
                .map_err(|e| refusal(Code::MachineUnusable, host, &e))
        });
        self.plan_from(&survey, login)?.bound(hosts)
    }

    fn ssh(&self) -> Option<String> {
        let login = format!(
            " -i {BACKUP_KEY} -o IdentitiesOnly=yes -o UserKnownHostsFile={BACKUP_HOST_KEYS} -o HostKeyAlias={HOST_ALIAS}"
        );
        Some(format!(
            "ssh -o BatchMode=yes{} {}",
            if self.install_key { &login } else { "" },
            self.target.host.as_ref()?
        ))
    }

    /// An existing file keeps everything but the place of its target.
    fn settings(&self, resource: &Resource, present: Option<String>) -> Result<String> {
        let via = self
            .ssh()
            .map(|ssh| format!(" --via '{ssh}'"))
            .unwrap_or_default();
        let options = match target(present.as_deref().unwrap_or_default()) {
            Some(old) if old.trim_matches(['"', '\'', ' ']).is_empty() => {
                Some(" --target-policy 'min 2d, 14d 8w 12m *y'".to_owned())
            }
            old => old.and_then(|old| other_options(&old)),
        };
        let options = options.ok_or_else(|| {
            let path = backup_settings(&resource.name);
            usage(format!(
                "{} has a quote that is never closed, or a comment inside the value of TARGET",
                path.display()
            ))
            .remedy("close the quote, and put any comment after it")
        })?;
        let (dir, name) = (&self.target.dir, &resource.name);
        let target = (
            "TARGET",
            spelled(&format!("--to {dir}/{name} --files{via}{options}")),
        );
        if let Some(text) = &present {
            return Ok(with_values(text, &[target]));
        }
        let mut values = Vec::from(paths(resource)?);
        values.extend([target, ("POLICY", "\"min 2d, 14d\"".into())]);
        Ok(with_values(
            "# Written by `failover enable`: see ha-failover-backup(5). After an edit, run `failover apply`.",
            &values,
        ))
    }

    pub(crate) fn plan_from(
        &self,
        survey: &Survey,
        login: Option<Result<Login, Finding>>,
    ) -> Result<Plan<'static>> {
        let (mut plan, mut change) = begin("enable backups", survey, None);
        let (nodes, resources) = (survey.data_nodes(), change.local().placement()?.resources);
        nodes.iter().for_each(|node| {
            plan.require_package(node, "ha-failover-backup", node.inventory.has_backup)
        });
        let login = login.and_then(|login| login.map_err(|finding| plan.finding(finding)).ok());
        if self.target.host.is_none() {
            let dir = node_ops::paths::resolve(Path::new(&self.target.dir));
            if let Some(store) = resources
                .iter()
                .find(|resource| dir.starts_with(&resource.mount))
            {
                return Err(
                    usage(format!("{} is in the store {}", dir.display(), store.name))
                        .remedy("name another disk or host"),
                );
            }
            let problem =
                "each node writes to its own directory, so the backups stay in the cluster";
            plan.finding(Finding::warning(
                Code::WeakPromise,
                &self.target.dir,
                problem,
                "mount another machine's disk there, or use HOST:/DIR",
            ));
        }
        if plan.is_refused() {
            return Ok(plan);
        }
        let is_confined = login.is_some();
        if let Some((host, login)) = self.target.host.as_ref().zip(login) {
            let authorize = Action::Script(
                Machine::Other(host.clone()),
                login.authorize_script(&self.target.dir),
            );
            if survey
                .nodes
                .iter()
                .all(|node| node.named.get(BACKUP_KEY).is_none())
            {
                let revoke = Action::Script(Machine::Other(host.clone()), login.revoke_script());
                plan.undo(host, "revoke-key", "revoke the nodes' backup key", revoke);
            }
            plan.act(
                host,
                "authorize-key",
                "authorize the nodes' backup key",
                authorize,
            );
            let known = String::from_iter(
                login
                    .host_keys
                    .iter()
                    .map(|key| format!("{HOST_ALIAS} {key}\n")),
            );
            change.write(BACKUP_KEY, Some(NamedFile::private(login.private_key)));
            change.write(BACKUP_HOST_KEYS, Some(NamedFile::private(known)));
        }
        for node in &mut change.nodes {
            for resource in resources
                .iter()
                .filter(|resource| resource.has_data(&node.node.name))
            {
                let path = backup_settings(&resource.name);
                let text = self.settings(resource, node.file(&path).map(NamedFile::text))?;
                node.write(path, Some(NamedFile::private(text)));
            }
        }
        change.add_with(&mut plan, Activation::Deferred, &|plan, stage| {
            for node in nodes.iter().filter(|_| stage == Stage::Installed) {
                let ssh = self.ssh().unwrap_or_default();
                let ssh = ssh.split_whitespace().map(str::to_owned).collect();
                let dir = format!("{}/", self.target.dir);
                let call = match is_confined {
                    true => Action::call(call::ProbeTarget { ssh, dir }),
                    false => Action::call(call::TestTarget { ssh, dir }),
                };
                plan.act(
                    &node.name,
                    "test-target",
                    "write a file to the target",
                    call,
                );
            }
        });
        for node in &nodes {
            let own = resources
                .iter()
                .filter(|resource| resource.has_data(&node.name));
            plan.enable_units(
                node,
                own.flat_map(|resource| backup_timers(&resource.name))
                    .collect(),
            );
        }
        for Resource { name, .. } in &resources {
            match survey.active(name) {
                Some((active, _)) => plan.act(
                    &active.name,
                    "back-up",
                    format!("take the first backup of {name}"),
                    Action::BackUp {
                        resource: name.clone(),
                    },
                ),
                None => plan.finding(Finding::error(
                    Code::NobodyServes,
                    name,
                    "it has no active node, so it cannot be backed up",
                    "start it first",
                )),
            }
        }
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use super::*;

    #[test]
    fn backup_key_is_confined_once_and_revoked_without_touching_other_keys() {
        let home = tempfile::tempdir().unwrap();
        let sh = |script: String| {
            run(Command::new("sh")
                .args(["-c", &script])
                .env("HOME", home.path()))
            .unwrap();
        };
        let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
        let keys = || {
            Vec::from_iter(
                read(".ssh/authorized_keys")
                    .lines()
                    .filter(|line| !line.is_empty())
                    .map(str::to_owned),
            )
        };
        let login = Login {
            private_key: Vec::new(),
            public_key: "ssh-ed25519 AAAA".into(),
            host_keys: Vec::new(),
            forced_command: "echo 'it' \"$1\" %s\n".into(),
        };
        let gate = format!(
            ".ssh/ha-failover-backup-{:016x}",
            fnv1a(b"ssh-ed25519 AAAA")
        );
        let (other, own) = (
            "ssh-ed25519 BBBB ann",
            "ssh-ed25519 AAAA ha-failover-backup",
        );
        fs::create_dir(home.path().join(".ssh")).unwrap();
        let unconfined = format!("restrict {own}\n{other}");
        fs::write(home.path().join(".ssh/authorized_keys"), unconfined).unwrap();

        for dir in ["/a", "/b", "/a"] {
            sh(login.authorize_script(dir));
        }
        assert_eq!(
            keys(),
            [other, &format!("restrict,command=\"sh {gate}\" {own}")]
        );
        assert_eq!(read(&gate), login.forced_command);
        assert_eq!(read(&format!("{gate}.dirs")), "/a\n/b\n");

        sh(login.revoke_script());
        assert_eq!(keys(), [other]);
        assert_eq!(fs::read_dir(home.path().join(".ssh")).unwrap().count(), 1);
    }
}
