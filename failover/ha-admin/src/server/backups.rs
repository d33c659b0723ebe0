//! Runs the program `backup`, which is in a package of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use confined_fs::Dir;
use ha_container::{MountEntry, Usage};
use ha_core::model::records::ledger::STORE_DIR;
use ha_failover::placement::is_plain_name;
use ha_failover::preflight::mounts_outside_store;
use ha_failover::{Resource, Result, exit};
use ha_node::node::snapshot_directory;
use ha_node::state::backups::Recorder;
use node_ops::program::{self, Ended, Ran};
use serde::de::DeserializeOwned;

use super::container::{self, RESTORED, UNFINISHED};
use super::local::Local;
use super::services;
use crate::base::error::{Context, failed};
use crate::base::ssh::quoted;
use crate::base::system;
use crate::model::backup_program::{Backup, Place, Request, Restored, Scheduled, Selection};
use crate::model::named::{BACKUP_JOBS, backup_settings};
use crate::protocol::{BACKUP_TIMEOUT, Restorable, call};

/// In the store's top directory.
const FORMER_CONFIGURATION: &str = ".ha-failover/former-configuration.txt";
const LOOK_TIMEOUT: Duration = Duration::from_secs(120);
const ALLOW_WRITES: &str =
    "each node must reach the target without a prompt, and be allowed to write there";

pub(super) fn command(local: &Local) -> Command {
    Command::new(local.program.with_file_name("backup"))
}

fn status(ran: &Ran) -> Option<u8> {
    match ran.ended {
        Ended::Status(status) => status.code().and_then(|code| u8::try_from(code).ok()),
        _ => None,
    }
}

fn reason(ran: &Ran) -> &str {
    Some(ran.said.trim_start_matches("backup: "))
        .filter(|said| !said.is_empty())
        .unwrap_or("it was ended")
}

/// Lists the snapshots of a store's backup settings, in the store and on the target. The store must be mounted here.
///
/// # Errors
///
/// If it has such settings, and the program `backup` fails.
pub fn scheduled_snapshots(resource: &str) -> Result<Scheduled> {
    if !backup_settings(resource).exists() {
        return Ok(Scheduled::default());
    }
    let program = std::env::current_exe().context("cannot find this program")?;
    let mut backup = Command::new(program.with_file_name("backup"));
    run(&mut backup, &Request::List(resource.to_owned()))
}

fn ask<T: DeserializeOwned>(local: &Local, request: &Request) -> Result<T> {
    run(&mut command(local), request)
}

fn run<T: DeserializeOwned>(backup: &mut Command, request: &Request) -> Result<T> {
    let input = serde_json::to_vec(request).context("cannot encode a request")?;
    let (ran, output) = program::run_as_filter(backup.arg("admin"), &input, BACKUP_TIMEOUT)
        .context("cannot run backup")
        .map_err(|e| e.remedy("install the package ha-failover-backup"))?;
    if status(&ran) != Some(exit::DONE) {
        return Err(failed(reason(&ran)));
    }
    serde_json::from_slice(&output).context("invalid reply of backup")
}

pub(super) fn forced_command(local: &Local) -> Result<String> {
    ask(local, &Request::ForcedCommand)
}

/// `dir` ends in a slash.
pub(super) fn test_target(ssh: &[String], dir: &str) -> Result<()> {
    let dir = quoted(dir);
    let script = format!("umask 077 && mkdir -p {dir} && : >{dir}.test$$ && rm {dir}.test$$");
    let written = match ssh.split_first() {
        Some((program, arguments)) => {
            system::run(Command::new(program).args(arguments).arg(script))
        }
        None => system::run_script(&script),
    };
    written.map(drop).map_err(|e| e.remedy(ALLOW_WRITES))
}

/// The same through the forced command, which runs no script.
pub(super) fn probe_target(local: &Local, ssh: Vec<String>, dir: &str) -> Result<()> {
    let place = Place::Directory(format!("{dir}store").into(), ssh);
    ask(local, &Request::Probe(place)).map_err(|e| e.remedy(ALLOW_WRITES))
}

/// Returns what the backup lacks.
pub(super) fn back_up(local: &Local, resource: &str) -> Result<Vec<String>> {
    for job in ["snapshot", "send"] {
        let ran = program::run(command(local).args(["run", job, resource]), BACKUP_TIMEOUT)
            .context("cannot run backup")?;
        if !matches!(status(&ran), Some(exit::DONE | exit::INCOMPLETE)) {
            return Err(failed(format!(
                "`backup run {job} {resource}` failed: {}",
                reason(&ran)
            )));
        }
    }
    let (cluster, mut omitted) = (local.cluster()?, Vec::new());
    let all = ha_node::state::backups::containers(cluster.placement().resource(resource)?);
    for backup in all.iter().filter(|it| it.settings == resource) {
        omitted.extend(backup.problem(resource, cluster.name()));
        let outside = backup.newest.iter().flat_map(|it| &it.outside);
        omitted.extend(
            outside.map(|it| format!("{}: {it}, which is not in the store", backup.container)),
        );
    }
    Ok(omitted)
}

/// Has the store's record show what the target holds now. Returns why that has failed.
pub(super) fn look_at_target(local: &Local, settings: &str) -> Option<String> {
    match program::run(
        command(local).args(["status", "--settings", settings]),
        LOOK_TIMEOUT,
    ) {
        Ok(ran) => status(&ran)
            .is_none()
            .then(|| "it does not answer".to_owned()),
        Err(error) => Some(format!("cannot run backup: {error}")),
    }
}

pub(super) fn forget(local: &Local, resource: &str) -> Result<()> {
    let cluster = local.cluster()?;
    let mount = &cluster.placement().resource(resource)?.mount;
    // A job that is running would record its result afterwards.
    services::disable(
        &BACKUP_JOBS
            .map(|job| format!("ha-failover-backup-{job}@{resource}.service"))
            .into(),
    )?;
    BACKUP_JOBS
        .iter()
        .try_for_each(|job| Recorder::new(mount, resource, job, Duration::ZERO).forget())
}

pub(super) fn find(local: &Local, resource: &str, selection: Selection) -> Result<Vec<Restorable>> {
    let cluster = local.cluster()?;
    let resource @ Resource { lxcpath, mount, .. } = cluster.placement().resource(resource)?;
    let restorable = |mut backup: Backup| {
        let (name, lines) = (&backup.container, std::mem::take(&mut backup.host_mounts));
        let home = lxcpath.join(name);
        let entries = lines
            .iter()
            .filter_map(|it| MountEntry::parse(it.as_bytes()));
        let mut outside_store =
            mounts_outside_store(name, &Vec::from_iter(entries), mount, resource);
        // A mount that the placed container has already must not keep it from being repaired.
        if resource.containers.iter().any(|it| it.name == *name)
            && let Ok(usage) = Usage::read(&home)
        {
            let present = mounts_outside_store(name, usage.mounts(), mount, resource);
            outside_store.retain(|finding| !present.contains(finding));
        }
        Restorable {
            obstacles: outside_store,
            can_prepare: true,
            has_failed: failure_marker(mount, &backup.container).exists(),
            exists: home.symlink_metadata().is_ok(),
            is_unfinished: [UNFINISHED, RESTORED]
                .iter()
                .all(|it| home.join(it).exists()),
            backup,
        }
    };
    let alone = |name: &String| {
        let containers = vec![name.clone()];
        nearest(
            resource,
            Selection {
                containers,
                ..selection.clone()
            },
        )
    };
    let mut selections = Vec::from_iter(selection.containers.iter().map(alone));
    if !selections
        .iter()
        .any(|it| matches!(it.place, Place::Named(..)))
    {
        selections = vec![selection];
    }
    let mut all = Vec::new();
    for selection in selections {
        all.extend(ask::<Vec<Backup>>(local, &Request::Describe(selection))?);
    }
    Ok(all.into_iter().map(restorable).collect())
}

pub(super) fn former_stores(local: &Local, resource: &str, name: &str) -> Result<Vec<String>> {
    let cluster = local.cluster()?;
    let home = cluster.placement().resource(resource)?.lxcpath.join(name);
    ask(local, &Request::FormerStores(home))
}

/// Points a selection at the named snapshot of the store that it means, if there is one.
fn nearest(resource: &Resource, mut selection: Selection) -> Selection {
    if let ([container], Some(name)) = (&selection.containers[..], &selection.snapshot)
        && matches!(&selection.place, Place::Settings(store) if *store == resource.name)
    {
        let dir = snapshot_directory(&resource.mount, container);
        if is_plain_name(name) && dir.join(name).is_dir() {
            selection.place = Place::Named(dir, resource.lxcpath.clone());
        }
    }
    selection
}

/// Returns remarks.
pub(super) fn prepare(local: &Local, resource: &str, selection: Selection) -> Result<Vec<String>> {
    let cluster = local.cluster()?;
    let resource = cluster.placement().resource(resource)?;
    let request = Request::Prepare(nearest(resource, selection), resource.lxcpath.clone());
    ask(local, &request).map(|prepared: Restored| prepared.notes)
}

pub(super) fn hold(local: &mut Local, resource: String, name: String) -> Result<()> {
    let hold = local
        .cluster()?
        .node(&resource)?
        .operation()
        .hold_stopped(&name);
    let hold = hold.context("cannot keep the container stopped")?;
    local.holds.insert((resource, name), hold);
    Ok(())
}

/// A container that ran before its restore should run after it, even if its start has failed.
pub(super) fn release(local: &mut Local, resource: &str, name: &str) -> Result<()> {
    if local
        .holds
        .remove(&(resource.to_owned(), name.to_owned()))
        .is_some()
    {
        let allowed = local
            .cluster()?
            .node(resource)?
            .operation()
            .allow_start(name);
        allowed.context("cannot write to the store")?;
    }
    Ok(())
}

pub(super) fn discard(local: &Local, resource: &str, name: &str) -> Result<()> {
    let discarded = local
        .cluster()?
        .node(resource)?
        .operation()
        .discard_restore(name);
    discarded
        .map(drop)
        .context("cannot delete the prepared copy")
}

/// Exists after a failed restore of a container that the store lacks.
fn failure_marker(mount: &Path, container: &str) -> PathBuf {
    mount.join(format!(".ha-failover/restore-failed.{container}"))
}

/// Returns remarks.
pub(super) fn restore(local: &Local, resource: &str, selection: Selection) -> Result<Vec<String>> {
    let node = local.cluster()?.node(resource)?;
    let [name] = &selection.containers[..] else {
        return Err(failed("a restore needs one container"));
    };
    if !node.resource().mount.join(STORE_DIR).is_dir() {
        return Err(failed(format!(
            "{resource} is no longer active on this node"
        )));
    }
    // No agent may start it before all nodes know it.
    if !node.kept_stopped(name) {
        (node.operation().keep_stopped(name)).context("cannot write to the store")?;
    }
    let lxcpath = &node.resource().lxcpath;
    let (marker, is_new) = (
        failure_marker(&node.resource().mount, name),
        !lxcpath.join(name).exists(),
    );
    let request = Request::Restore(nearest(node.resource(), selection.clone()), lxcpath.clone());
    let restored: Restored = ask(local, &request).map_err(|error| {
        match is_new && node_ops::files::replace(&marker, b"").is_ok() {
            true => error.remedy(format!("`failover restore {resource}` now goes on with the other containers; `--snapshot TIME` selects an older backup")),
            false => error,
        }
    })?;
    // It rarely exists.
    let _ = std::fs::remove_file(marker);
    mark_unfinished(&lxcpath.join(name), restored)
}

/// Keeps what the container lacks for [`FinishContainer`](call::FinishContainer), and returns the remarks.
fn mark_unfinished(home: &Path, restored: Restored) -> Result<Vec<String>> {
    let mark = |home: Dir| {
        home.replace(RESTORED, b"", 0o600, None)?;
        home.replace(
            UNFINISHED,
            restored.omitted.join("\n").as_bytes(),
            0o600,
            None,
        )
    };
    (Dir::open(home).and_then(mark)).context("cannot write to the store")?;
    Ok(restored.notes)
}

pub(super) fn restore_path(
    local: &Local,
    resource: &str,
    selection: Selection,
    path: PathBuf,
) -> Result<Restored> {
    let cluster = local.cluster()?;
    let resource = cluster.placement().resource(resource)?;
    let selection = nearest(resource, selection);
    let request = Request::RestorePath(selection, resource.lxcpath.clone(), path);
    // The helper's error arrives as text.
    let over_limit = std::io::Error::from(nix::errno::Errno::EDQUOT).to_string();
    ask(local, &request).map_err(|error| match error.chain().contains(&over_limit) {
        true => error.remedy("free some space in the container, or raise its disk limit with `failover set-container`"),
        false => error,
    })
}

/// Returns remarks.
pub(super) fn clone(local: &Local, call: call::CloneContainer) -> Result<Vec<String>> {
    let (node, name) = (local.cluster()?.node(&call.resource)?, call.name);
    let lxcpath = node.resource().lxcpath.clone();
    let home = lxcpath.join(&name);
    if home.symlink_metadata().is_ok() {
        return Err(failed(format!("{} already exists", home.display())));
    }
    (node.operation().keep_stopped(&name)).context("cannot write to the store")?;
    let selection = nearest(node.resource(), call.selection);
    let cloned = ask(local, &Request::Clone(selection, lxcpath, name.clone()));
    if cloned.is_err() && home.symlink_metadata().is_err() {
        // The clone's error says more.
        let _ = node.operation().allow_start(&name);
    }
    let mut restored: Restored = cloned?;
    if let Some(network) = &call.network {
        for former in node.beyond_disk_limit(&name, || container::readdress(&home, network))? {
            (restored.notes).retain(|note| !note.contains(&former.to_string()));
        }
    }
    mark_unfinished(&home, restored)
}

pub(super) fn keep_configuration(local: &Local, resource: &str, text: &str) -> Result<Vec<String>> {
    let path = local
        .cluster()?
        .placement()
        .resource(resource)?
        .mount
        .join(Path::new(FORMER_CONFIGURATION));
    node_ops::files::replace(&path, text.as_bytes()).context("cannot write to the store")?;
    Ok(vec![format!("it is in {}", path.display())])
}
