//! Builds a container in the mounted store.
//!
//! It is assembled in a hidden directory and then renamed, so it exists completely or not at all.

mod config;
mod guest;

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bounded_read::Limit;
use ha_failover::node::delete_tree;
use ha_failover::{Cluster, Code, Finding, Result};
use lxc_rs::{ConfigFile, Container, ContainerName, CreateSpec, LxcPath, Template};
use nix::fcntl::{Flock, FlockArg};
use node_ops::files;
use node_ops::program::{self, Ended};

use crate::blueprint::{ContainerHost, ContainerSource, CreateContainer, Inspection};
use crate::error::{Context, failed};

const STAGING: &str = ".creating";
const TEMPLATE_DIRS: [&str; 2] = ["/usr/share/lxc/templates", "/usr/local/share/lxc/templates"];

pub(super) fn host() -> Result<ContainerHost> {
    let links = node_ops::links::list().context("cannot list the network interfaces")?;
    let bridges = links.into_iter().filter(|link| link.is_bridge());
    Ok(ContainerHost {
        bridges: bridges.map(|link| link.name).collect(),
        first_ids: config::first_ids(),
    })
}

pub(super) fn inspect(cluster: &Cluster, new: &CreateContainer) -> Result<Inspection> {
    let lxcpath = &cluster.placement().resource(&new.resource)?.lxcpath;
    let dir = lxcpath.join(&new.name);
    let built = bounded_read::read(dir.join("config"), Limit::CONFIG)
        .is_ok_and(|text| text.starts_with(new.signature().as_bytes()));
    let mut findings = Vec::new();
    if built {
        return Ok(Inspection { findings, built });
    }
    if dir.symlink_metadata().is_ok() {
        findings.push(Finding::error(
            Code::ContainerExists,
            dir.display().to_string(),
            "it already exists",
            "choose another name, or run `failover remove-container` first",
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
    Ok(Inspection { findings, built })
}

pub(super) fn build(cluster: &Cluster, new: &CreateContainer) -> Result<()> {
    let node = cluster.node(&new.resource)?;
    let lxcpath = &node.resource().lxcpath;
    // Also keeps the store mounted. The resource's lock would hold up the agent's recovery.
    let directory = File::open(lxcpath).context(format!("cannot open {}", lxcpath.display()))?;
    let directory = Flock::lock(directory, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, errno)| errno)
        .context("another container is being created in this store")?;
    let (staging, target) = (lxcpath.join(STAGING), lxcpath.join(&new.name));
    let clear = || delete_tree(&staging).context(format!("cannot delete {}", staging.display()));
    clear()?;
    let result = assemble(&staging, &target, new).and_then(|()| {
        // No agent may start it before all nodes know it.
        node.keep_stopped(&new.name)
            .context("cannot write to the store")?;
        nix::unistd::syncfs(&*directory).context("cannot flush the store")?;
        fs::rename(staging.join(&new.name), &target)
            .and_then(|()| directory.sync_all())
            .context(format!("cannot create {}", target.display()))
    });
    result.and(clear())
}

fn assemble(staging: &Path, target: &Path, new: &CreateContainer) -> Result<()> {
    let what = &format!("cannot create container {} from {}", new.name, new.source);
    files::make_dirs(&node_ops::paths::resolve(staging), 0o755).context(what)?;
    let lxcpath = LxcPath::new(staging).context(what)?;
    let dir = fill(&lxcpath, new).context(what)?.dir();
    let config = config::generate(new, ConfigFile::read(dir.join("config")).context(what)?)?;
    guest::customize(&dir.join("rootfs"), new, &config)?;
    config.write(dir.join("config")).context(what)?;
    // Opening it also makes liblxc validate the settings.
    Container::open(&lxcpath, new.name.as_str())
        .and_then(|container| container.shift_ids())
        .context(what)?;
    config.restrict_dir(&dir).context(what)?;
    for file in ["config", "fstab"]
        .map(|name| dir.join(name))
        .iter()
        .filter(|file| file.is_file())
    {
        let text = bounded_read::read(file, Limit::CONFIG).context(what)?;
        let text = node_ops::with_path_moved(
            &text,
            dir.as_os_str().as_bytes(),
            target.as_os_str().as_bytes(),
        );
        files::replace(file, &text).context(what)?;
    }
    Ok(())
}

fn fill(lxcpath: &LxcPath, new: &CreateContainer) -> lxc_rs::Result<Container> {
    let container = ContainerName::new(new.name.as_str())?;
    let spec = match &new.source {
        ContainerSource::Template { name, arguments } => {
            let template = arguments
                .iter()
                .fold(Template::new(container, name), Template::arg);
            return Container::create_from_template(lxcpath, &template, new.deadline)?.done();
        }
        ContainerSource::Archive(path) => {
            CreateSpec::new(container).populate(|root| unpack(path, root, new.deadline))
        }
        ContainerSource::Directory(path) => CreateSpec::new(container).tree(path),
    };
    Container::create(lxcpath, spec, new.deadline)?.done()
}

fn unpack(archive: &Path, root: &Path, deadline: Duration) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args([
        "--extract",
        "--force-local",
        "--numeric-owner",
        "--same-permissions",
        "--acls",
        "--xattrs",
        "--xattrs-include=*",
    ]);
    tar.arg("--file").arg(archive).arg("--directory").arg(root);
    let ran = program::run(&mut tar, deadline).context("cannot run tar")?;
    match ran.ended {
        Ended::Status(status) if status.success() => Ok(()),
        Ended::Status(_) => Err(failed(ran.said)),
        _ => Err(failed("tar did not finish before the deadline")),
    }
}
