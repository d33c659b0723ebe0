//! The temporary container that stores the workload's records.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use bounded_read::Limit;
use ha_failover::{
    Cluster, Error, ErrorKind, Event, NewContainer, Request, Resource, Result, operate,
};
use lxc_rs::ErrorKind::{NotDefined, PartialCreate};
use lxc_rs::{Container, LxcPath};
use node_ops::files;

use super::workload::PROGRAM;
use super::writers::WRITERS;

pub(super) const NAME: &str = ha_failover::facts::DRILL_CONTAINER;
// The workload's environment, which also tells a drill's container from others.
const IDLE: &str = "WORKLOAD_IDLE=60";
const LISTEN: &str = "WORKLOAD_LISTEN=";
/// Applies to creating the container, which flushes a store that may be busy, and to deleting it.
const TIMEOUT: Duration = Duration::from_secs(45);
/// For each of the two ways to stop it.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Creates and starts the container. On each node it listens at that node's address in `listen`.
pub(super) fn start(
    cluster: &Cluster,
    resource: &str,
    listen: &[(&str, SocketAddr)],
) -> Result<()> {
    let dir = template(listen)?;
    let (rootfs, config) = (dir.path().join("rootfs"), dir.path().join("config"));
    let new = NewContainer::new(NAME, &rootfs, &config);
    let mut silent = |_: &Event| {};
    operate::create_container(cluster, resource, &new, TIMEOUT, &mut silent)?.done()?;
    operate::run(
        cluster,
        resource,
        &Request::start_container(NAME),
        &mut silent,
    )?
    .done()?;
    Ok(())
}

/// Stops and deletes the container, if it exists, and returns the records of each writer.
pub(super) fn remove(cluster: &Cluster, resource: &Resource) -> Result<BTreeMap<u32, Vec<u8>>> {
    let what = format!("remove container {NAME}");
    operate::announce_step(cluster, &what, 2 * STOP_TIMEOUT + TIMEOUT);
    stop(resource)?;
    let mut records = BTreeMap::new();
    let data = resource.lxcpath.join(NAME).join("rootfs/data");
    for writer in 0..WRITERS {
        // It may not have written anything.
        if let Ok(content) = bounded_read::read(data.join(format!("w{writer}.log")), Limit::LOG) {
            records.insert(writer, content);
        }
    }
    delete(resource)?;
    Ok(records)
}

/// Writes the root file system and the configuration to a temporary directory.
fn template(listen: &[(&str, SocketAddr)]) -> Result<tempfile::TempDir> {
    let failed = |e: &dyn std::fmt::Display| {
        let text = format!("cannot prepare the drill container: {e}");
        Error::new(ErrorKind::Observe, text)
    };
    let dir = tempfile::tempdir().map_err(|e| failed(&e))?;
    let rootfs = dir.path().join("rootfs");
    for name in ["sbin", "data", "dev", "proc", "sys", "tmp"] {
        files::make_dirs(&rootfs.join(name), 0o755).map_err(|e| failed(&e))?;
    }
    let write = |path: &Path, bytes: &[u8]| files::replace(path, bytes).map_err(|e| failed(&e));
    let init = rootfs.join("sbin/init");
    write(&init, PROGRAM)?;
    fs::set_permissions(&init, fs::Permissions::from_mode(0o755)).map_err(|e| failed(&e))?;
    let listen: Vec<_> = listen
        .iter()
        .map(|(node, at)| format!("{node}={at}"))
        .collect();
    // In the network of its node: it needs no address of its own, and no bridge.
    let config = format!(
        "lxc.uts.name = {NAME}\nlxc.mount.auto = proc:mixed sys:ro\nlxc.signal.halt = SIGTERM\nlxc.net.0.type = none\n\
         lxc.environment = {IDLE}\nlxc.environment = {LISTEN}{}\n",
        listen.join(",")
    );
    write(&dir.path().join("config"), config.as_bytes())?;
    Ok(dir)
}

/// The container of a drill in this store, if there is one. Fails if the administrator's has its name.
pub(super) fn find(resource: &Resource) -> Result<Option<Container>> {
    let name_is_taken = || {
        let name = &resource.name;
        let text = format!("{name} has its own container {NAME}, and a drill needs that name");
        Error::new(ErrorKind::Usage, text).remedy(format!(
            "stop it, import it under another name if you need it, and run `failover remove-container {name} {NAME} --erase \"who: why\"`; nothing was changed"
        ))
    };
    if resource.containers.iter().any(|it| it.name == NAME) {
        return Err(name_is_taken());
    }
    let lxcpath = LxcPath::new(&resource.lxcpath).map_err(removal_failed)?;
    let dir = resource.lxcpath.join(NAME);
    let container = match Container::open(&lxcpath, NAME) {
        Ok(container) => container,
        Err(e) if e.kind() == NotDefined && !dir.exists() => return Ok(None),
        Err(e) if matches!(e.kind(), NotDefined | PartialCreate) => {
            let text = format!("{} is not a complete container", dir.display());
            return Err(Error::new(ErrorKind::Observe, text)
                .remedy("delete it if an interrupted drill has left it; otherwise rename it"));
        }
        Err(e) => return Err(removal_failed(e)),
    };
    let environment = container
        .config_list("lxc.environment")
        .map_err(removal_failed)?;
    let has = |start: &str| {
        let mut entries = environment.iter();
        entries.any(|entry| entry.as_encoded_bytes().starts_with(start.as_bytes()))
    };
    if !(has(IDLE) && has(LISTEN)) {
        return Err(name_is_taken());
    }
    Ok(Some(container))
}

fn removal_failed(e: lxc_rs::Error) -> Error {
    Error::new(
        ErrorKind::Observe,
        format!("cannot remove container {NAME}"),
    )
    .caused_by(e)
}

fn stop(resource: &Resource) -> Result<()> {
    let Some(container) = find(resource)? else {
        return Ok(());
    };
    for stop in [Container::shutdown, Container::stop] {
        match stop(&container, STOP_TIMEOUT) {
            Ok(lxc_rs::Outcome::Done(())) => return Ok(()),
            Err(e) if e.kind() == lxc_rs::ErrorKind::NotRunning => return Ok(()),
            Ok(lxc_rs::Outcome::Unknown(_)) => {}
            Err(e) => return Err(removal_failed(e)),
        }
    }
    let text = format!("container {NAME} does not stop");
    Err(Error::new(ErrorKind::Observe, text))
}

fn delete(resource: &Resource) -> Result<()> {
    let Some(container) = find(resource)? else {
        return Ok(());
    };
    container
        .destroy(TIMEOUT)
        .and_then(lxc_rs::Outcome::done)
        .map_err(removal_failed)
}
