//! Creates a container in the store.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use ha_container::Usage;
use ha_container::create::{NewRootfs, Source};
use lxc_rs::{ConfigFile, ContainerName, CreateSpec, IdMap, LxcPath, Outcome};

use crate::node::Node;
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::human;
use ha_core::model::facts::ContainerState;

/// A new container for the store.
#[derive(Clone, Debug)]
pub struct NewContainer {
    /// Its name; it must be in the placement.
    pub name: String,
    /// The tree that is copied into its root file system.
    pub rootfs: PathBuf,
    /// A file in liblxc's format; everything but `lxc.rootfs.*`.
    pub config: PathBuf,
}

impl NewContainer {
    /// Creates the description with its sources.
    #[must_use]
    pub fn new(name: &str, rootfs: &Path, config: &Path) -> Self {
        NewContainer {
            name: name.to_owned(),
            rootfs: rootfs.to_owned(),
            config: config.to_owned(),
        }
    }
}

impl Node {
    /// Creates a container on a Btrfs subvolume of the mounted store.
    ///
    /// Blocks while the tree is copied. After an error nothing of it remains, unless the error names what the copy
    /// lacks.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`] for a container that is not in the placement, a configuration with its
    /// own root file system, or a store that is not Btrfs; [`ErrorKind::Observe`] with liblxc's
    /// error, or when the store is not mounted here.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn create_container(&mut self, new: &NewContainer, deadline: Duration) -> Result<()> {
        match &self.import_container(new, deadline)?[..] {
            [] => Ok(()),
            lost => {
                let text = format!(
                    "container {} was created without {}",
                    new.name,
                    lost.join(", ")
                );
                Err(Error::new(ErrorKind::Observe, text))
            }
        }
    }

    /// Returns what the copy lacks.
    pub fn import_container(
        &mut self,
        new: &NewContainer,
        deadline: Duration,
    ) -> Result<Vec<String>> {
        let (lxcpath, config) = self.new_container(new)?;
        let (name, failed) = (&new.name, |e| not_created(new, &e));
        // The given configuration is complete.
        let mut spec =
            CreateSpec::new(ContainerName::new(name.as_str()).map_err(failed)?).unconfined();
        for item in config.items() {
            spec = spec.config(item.key, item.value);
        }
        // `Container::create` applies a map that is in the file itself.
        let map = Usage::of(&lxcpath.as_path().join(name), &config).id_map();
        let is_unprivileged = !map.is_empty();
        let map = config.get("lxc.idmap").map_or(map, |_| IdMap::default());
        let source = Source::Directory(&new.rootfs);
        let created = NewRootfs::import(&lxcpath, spec, source, deadline, |rootfs| {
            if is_unprivileged {
                rootfs.drop_devices()?;
            }
            rootfs.convert_owners(&map)
        });
        match created.map_err(failed)? {
            Outcome::Done(rootfs) => Ok(rootfs.seal().unwrap_or_else(|e| vec![chain(&e)])),
            Outcome::Unknown(_) => Err(Error::new(
                ErrorKind::Observe,
                format!(
                    "container {name}: not created after {}",
                    human::duration(deadline)
                ),
            )
            .remedy("check whether it exists before creating it again")),
        }
    }

    /// Checks everything that can be checked before a container is created.
    pub fn new_container(&mut self, new: &NewContainer) -> Result<(LxcPath, ConfigFile)> {
        let resource = &self.resource;
        let name = &new.name;
        let usage = |message: String, remedy: String| {
            Err(Error::new(ErrorKind::Usage, message).remedy(remedy))
        };
        if !resource.containers.iter().any(|c| c.name == *name) {
            return usage(
                format!(
                    "container {name} is not in the placement of {}",
                    resource.name
                ),
                format!(
                    "add [[resource.container]] name = \"{name}\" to the placement of both nodes first"
                ),
            );
        }
        let facts = self.facts()?;
        let resource = &self.resource;
        let Some(store) = &facts.mount.store else {
            return Err(Error::new(
                ErrorKind::Observe,
                format!(
                    "{}: the store of {} is not mounted here",
                    resource.mount.display(),
                    resource.name
                ),
            )
            .remedy(format!(
                "run it on the active node, or `failover start {}`",
                resource.name
            )));
        };
        if store.fs_type != "btrfs" {
            return usage(
                format!(
                    "{}: {} is {}, not Btrfs",
                    resource.lxcpath.display(),
                    store.source.display(),
                    store.fs_type
                ),
                "containers need subvolumes: mount the resource's Btrfs there".into(),
            );
        }
        let text = bounded_read::read_text(&new.config, Limit::CONFIG).map_err(|e| {
            Error::io(
                ErrorKind::Usage,
                format!("{}: cannot be read", new.config.display()),
                e,
            )
        })?;
        if !new.rootfs.is_dir() {
            return usage(
                format!("{}: not a directory", new.rootfs.display()),
                "name the directory to copy into the container's root file system".into(),
            );
        }
        let known = facts.containers.get(name).and_then(|c| c.state.as_ref());
        if known.is_some_and(|state| *state != ContainerState::Missing) {
            let text = format!("container {name} exists already");
            return Err(Error::new(ErrorKind::Observe, text)
                .remedy("choose another name, or destroy it first"));
        }
        let failed = |e| not_created(new, &e);
        let lxcpath = LxcPath::spelled(&resource.lxcpath).map_err(failed)?;
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let at = format!("{}:{}", new.config.display(), number + 1);
            if !line.contains('=') {
                return usage(
                    format!("{at}: `{line}` is not `key = value`"),
                    "correct the line".into(),
                );
            }
        }
        // Quotes and blanks mean the same as for liblxc.
        let config = ConfigFile::parse(text.as_bytes());
        for item in config.items() {
            let at = format!("{}:{}", new.config.display(), item.line);
            let key = item.key;
            if key.starts_with("lxc.rootfs") {
                return usage(
                    format!("{at}: `{key}` is set by this program"),
                    "remove the line: the root file system is a subvolume of the store".into(),
                );
            }
        }
        Ok((lxcpath, config))
    }
}

fn not_created(new: &NewContainer, e: &lxc_rs::Error) -> Error {
    let text = format!("container {} cannot be created", new.name);
    let error = Error::new(ErrorKind::Observe, text).caused_by(chain(e));
    match e.kind() {
        lxc_rs::ErrorKind::AlreadyDefined => {
            error.remedy("it exists already; choose another name, or destroy it first")
        }
        lxc_rs::ErrorKind::ConfigRejected => {
            error.remedy(format!("correct {}", new.config.display()))
        }
        lxc_rs::ErrorKind::NotBtrfs => {
            error.remedy("containers need subvolumes: mount the resource's Btrfs there")
        }
        lxc_rs::ErrorKind::Populate => error.remedy("nothing of the container remains"),
        _ => error,
    }
}
