//! Builds a container in the mounted store.
//!
//! It is assembled in a hidden directory and then renamed, so it exists completely or not at all.

mod clone;
mod config;
pub(super) mod convert;
pub(super) mod export;
mod guest;
pub(super) mod limits;
pub(super) mod listing;
mod obstacles;
mod template;

pub(super) use self::clone::{inspect_clone, readdress};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use bounded_read::Limit;
use confined_fs::Dir;
use ha_container::create::{NewRootfs, Source, await_freed_space};
use ha_container::own_files::Relocation;
use ha_container::subvolumes::remove_tree;
use ha_container::{Archive, Usage, exposure};
use ha_failover::placement::is_plain_name;
use ha_failover::preflight::mounts_outside_store;
use ha_failover::{Cluster, Code, Finding, Resource, Result};
use lxc_rs::{ConfigFile, Container, ContainerName, CreateSpec, IdMap, LxcPath, Template};
use nix::fcntl::{Flock, FlockArg};

use crate::base::error::{Context, failed};
use crate::model::blueprint::{ContainerHost, ContainerSource, CreateContainer, Inspection};

const STAGING: &str = ha_core::stored::STAGING.name;
/// Exists in a container's directory until the container is in the placement. Each line names something that it lacks.
pub(super) const UNFINISHED: &str = ".unregistered";
/// Exists beside that in a restored container.
pub(super) const RESTORED: &str = ".restored";
const TEMPLATE_DIRS: [&str; 2] = ["/usr/share/lxc/templates", "/usr/local/share/lxc/templates"];

pub(super) fn host() -> Result<ContainerHost> {
    let links = node_ops::links::list().context("cannot list the network interfaces")?;
    let bridges = links.into_iter().filter(|link| link.is_bridge());
    Ok(ContainerHost {
        bridges: bridges.map(|link| link.name).collect(),
        first_ids: ha_container::id_range::first_ids(),
        is_confined: true,
        reads_exports: true,
    })
}

pub(super) fn inspect(
    cluster: &Cluster,
    new: &CreateContainer,
    archive: Option<&Archive>,
) -> Result<Inspection> {
    let resource = cluster.placement().resource(&new.resource)?;
    let (lxcpath, name) = (&resource.lxcpath, &new.name);
    let store = Dir::open(lxcpath).context("cannot open the lxcpath")?;
    let file = |file| store.inode(Path::new(name).join(file));
    let config = file("config").and_then(|config| config.read(Limit::CONFIG.bytes()));
    let is_own = config
        .is_ok_and(|text| text.is_some_and(|text| text.starts_with(new.signature().as_bytes())));
    let (unfinished, is_placed) = (
        file(UNFINISHED).is_ok(),
        resource.containers.iter().any(|c| c.name == *name),
    );
    let mut findings = Vec::new();
    // Otherwise it was removed from the placement since, and its data was kept.
    if is_own && (unfinished || is_placed) {
        return Ok(Inspection {
            findings,
            built: true,
            unfinished,
            systemd: guest::has_systemd(new, archive),
            maps_own_users: new.maps_own_users(),
            is_privileged: false,
        });
    }
    if store.inode(name).is_ok() {
        findings.push(Finding::error(
            Code::ContainerExists,
            lxcpath.join(name).display().to_string(),
            "it already exists",
            "choose another name, or delete it with `failover remove-container`; to use it, add it to the placement",
        ));
    }
    let (found, kind) = match &new.source {
        ContainerSource::Template { name, .. } if name.starts_with('/') => {
            (Path::new(name).is_file(), "template")
        }
        ContainerSource::Template { name, .. } => (
            TEMPLATE_DIRS
                .iter()
                .any(|dir| Path::new(&format!("{dir}/lxc-{name}")).is_file()),
            "template (packages lxc and lxc-templates)",
        ),
        ContainerSource::Archive(path) => (path.is_file(), "file"),
        // A tree that contains the store would be copied into itself.
        ContainerSource::Directory(path) => (
            path.is_dir()
                && !node_ops::paths::resolve(lxcpath).starts_with(node_ops::paths::resolve(path)),
            "directory apart from the store",
        ),
    };
    if !found {
        findings.push(Finding::error(
            Code::RequirementMissing,
            new.source.to_string(),
            format!("{} has no such {kind}", cluster.name()),
            "the source must be on the active node",
        ));
    }
    findings.extend(config::check_extra(
        &LxcPath::new(lxcpath).context("cannot open the lxcpath")?,
        &new.extra_config,
    ));
    let mut is_privileged = false;
    // The planner reports missing subordinate IDs, and the build reports unreadable defaults.
    if let Ok(config) = config::generate(new, ConfigFile::default()) {
        let usage = Usage::of(&lxcpath.join(name), &config);
        findings.extend(mounts_outside_store(
            name,
            usage.mounts(),
            &resource.mount,
            resource,
        ));
        is_privileged = !usage.is_unprivileged();
        findings.extend(obstacles::in_id_map(&usage));
        findings.extend(obstacles::in_host_network(&usage));
        findings.extend(obstacles::unreachable_paths(
            name,
            &lxcpath.join(name),
            &usage,
        ));
        findings.extend(obstacles::unusable_mounts(name, &usage));
        findings.extend(
            archive
                .into_iter()
                .flat_map(|it| obstacles::in_archive(it, new, &usage)),
        );
    }
    Ok(Inspection {
        findings,
        built: false,
        unfinished: true,
        systemd: guest::has_systemd(new, archive),
        maps_own_users: new.maps_own_users(),
        is_privileged,
    })
}

pub(super) fn build(
    cluster: &Cluster,
    new: &CreateContainer,
    archive: Option<&Archive>,
) -> Result<()> {
    let node = cluster.node(&new.resource)?;
    let what = &format!("cannot create container {} from {}", new.name, new.source);
    let store = Dir::open(node_ops::paths::resolve(&node.resource().lxcpath)).context(what)?;
    // Also keeps the store mounted. The resource's lock would hold up the agent's recovery.
    let _lock = Flock::lock(
        OwnedFd::from(store.dir("").context(what)?),
        FlockArg::LockExclusiveNonblock,
    )
    .map_err(|(_, errno)| errno)
    .context("another container is being created in this store")?;
    if store.find(&new.name).context(what)?.is_some() {
        return Err(failed(format!("{what}: it already exists")));
    }
    let staging = store.create_dirs(STAGING, 0o755).context(what)?;
    // What interrupted runs have left. Only what has this name is in the way.
    for left in staging.names().context(what)? {
        let removed = remove_tree(&staging, &left);
        if left == *new.name {
            removed.context(what)?;
        }
    }
    let built = assemble(&staging, node.resource(), (new, archive), what).and_then(|()| {
        // No agent may start it before all nodes know it.
        node.operation()
            .keep_stopped(&new.name)
            .context("cannot write to the store")?;
        nix::unistd::syncfs(&store).context("cannot flush the store")?;
        let moved = store.rename(Path::new(STAGING).join(&new.name), &new.name);
        moved.and_then(|()| store.sync()).context(what)
    });
    if built.is_err() {
        // The first error says more, and the next run tries again.
        let _ = remove_tree(&staging, &new.name).map(|()| await_freed_space(&store));
    }
    // It fails if something is left.
    let _ = store.remove(STAGING);
    built
}

/// Records that a container is in the placement, so that no later run takes it for its own unfinished work. Returns what
/// it lacks.
pub(super) fn finish(cluster: &Cluster, resource: &str, name: &str) -> Result<Vec<String>> {
    let what = &format!("cannot record container {name} as created");
    if !is_plain_name(name) {
        return Err(failed(what));
    }
    let home =
        Dir::open(cluster.placement().resource(resource)?.lxcpath.join(name)).context(what)?;
    let marker = home.find(UNFINISHED).context(what)?;
    let lost = marker
        .map(|file| file.read(Limit::STATE.bytes()))
        .transpose();
    let lost = lost.context(what)?.flatten().unwrap_or_default();
    home.remove(UNFINISHED)
        .and_then(|_| home.remove(RESTORED))
        .and_then(|_| home.sync())
        .context(what)?;
    Ok(String::from_utf8_lossy(&lost)
        .lines()
        .map(str::to_owned)
        .collect())
}

fn assemble(
    staging: &Dir,
    resource: &Resource,
    (new, archive): (&CreateContainer, Option<&Archive>),
    what: &str,
) -> Result<()> {
    let lxcpath = LxcPath::new(staging.path()).context(what)?;
    let planned = config::generate(new, ConfigFile::default())?;
    let planned = Usage::of(&staging.path().join(&new.name), &planned);
    let filled = fill(&lxcpath, new, archive, &planned.id_map()).context(what)?;
    let home = staging.dir(&new.name).context(what)?;
    let (file, rootfs) = (
        home.path().join("config"),
        home.dir("rootfs").context(what)?,
    );
    let config = config::generate(new, ConfigFile::read(&file).context(what)?)?;
    guest::customize(&rootfs, new, &config)?;
    config.write(&file).context(what)?;
    // Makes liblxc validate the settings.
    Container::open(&lxcpath, new.name.as_str()).context(what)?;
    // The settings that a template adds are known only now.
    let usage = Usage::of(home.path(), &config);
    if planned.is_unprivileged() && !usage.is_unprivileged() {
        let why = format!("{what}: the template gives up the user namespace");
        return Err(failed(why).remedy("use another template, or add --privileged"));
    }
    let outside = mounts_outside_store(&new.name, usage.mounts(), &resource.mount, resource);
    if let Some(finding) = outside.into_iter().next() {
        return Err(failed(format!("{what}: {}", finding.evidence)).remedy(finding.remedy));
    }
    let target = resource.lxcpath.join(&new.name);
    complete(&home, &target, filled, &new.lacks).context(what)
}

fn complete(
    home: &Dir,
    target: &Path,
    mut rootfs: NewRootfs,
    lacks: &[String],
) -> ha_container::Result<()> {
    let usage = Usage::read(home.path())?;
    let map = usage.id_map();
    if !map.is_empty() {
        rootfs.drop_devices()?;
    }
    rootfs.convert_owners(&map)?;
    let lost = rootfs.seal()?;
    exposure::restrict(home, &usage)?;
    let root = home.dir("rootfs")?;
    let moved = Relocation::new(root.path(), [home.path().to_owned()], target);
    // A template may write an fstab.
    for name in ["config", "fstab"] {
        let text = home
            .find(name)?
            .map(|file| file.read(Limit::CONFIG.bytes()));
        if let Some(text) = text.transpose()?.flatten() {
            home.replace(name, &moved.apply(&text), 0o600, None)?;
        }
    }
    let lost = [lacks, &lost].concat().join("\n");
    Ok(home.replace(UNFINISHED, lost.as_bytes(), 0o600, None)?)
}

fn fill(
    lxcpath: &LxcPath,
    new: &CreateContainer,
    archive: Option<&Archive>,
    map: &IdMap,
) -> ha_container::Result<NewRootfs> {
    let container = ContainerName::new(new.name.as_str())?;
    let source = match &new.source {
        ContainerSource::Template { name, arguments } => {
            let template = arguments
                .iter()
                .fold(Template::new(container, name), Template::arg);
            template::run(lxcpath, &template, new.deadline)?;
            let home = Dir::open(lxcpath.as_path())?.dir(&new.name)?;
            return Ok(NewRootfs::of_template(home.dir("rootfs")?));
        }
        ContainerSource::Archive(_) => Source::Archive(
            archive.ok_or(io::Error::from(io::ErrorKind::NotFound))?,
            map,
        ),
        ContainerSource::Directory(path) => Source::Directory(path),
    };
    // The caller writes the configuration, with its restrictions and its ID map.
    let spec = CreateSpec::new(container).unconfined();
    Ok(NewRootfs::import(lxcpath, spec, source, new.deadline, |_| Ok(()))?.done()?)
}
