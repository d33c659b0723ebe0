//! A daemon in the style of an application: handles and streams in fields, an error enum of its
//! own, `io::Result`, tokio tasks and `spawn_blocking`. It must compile without naming an internal
//! type or converting a name by hand.
//!
//! It waits until the resource is Primary, mounts it, and creates and starts a container. Once that
//! runs, it takes a snapshot and exits.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use btrfs_ops::{Access, Subvolume};
use drbd_nl::{Drbd, EventStream, ResourceName, Role, Updates};
use lxc_rs::{Container, ContainerName, CreateSpec, LxcPath, StartOptions, State};
use lxc_rs::{StateEvent, StateEvents, StateStream};
use node_ops::mounts::{self, MountOptions};
use tokio::task::{JoinError, spawn_blocking};

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Drbd(#[from] drbd_nl::Error),
    #[error(transparent)]
    Lxc(#[from] lxc_rs::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

#[derive(Clone)]
struct Store {
    resource: ResourceName,
    mount: PathBuf,
    container: ContainerName,
    image: PathBuf,
}

impl Store {
    fn from_arguments() -> io::Result<Self> {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let [resource, mount, container, image] = &arguments[..] else {
            return Err(io::Error::other("usage: RESOURCE MOUNT CONTAINER IMAGE"));
        };
        Ok(Self {
            resource: resource.parse()?,
            mount: mount.into(),
            container: container.parse()?,
            image: image.into(),
        })
    }

    fn mount(&self) -> io::Result<()> {
        let config = drbd_conf::Config::load("/etc/drbd.conf")?;
        let host = node_ops::host::hostname()?;
        let view = config
            .require(&self.resource)?
            .for_node(&host.to_string_lossy())?;
        let volume = view.volumes.first().ok_or(io::ErrorKind::NotFound)?;
        mounts::mount_btrfs(&volume.device, &self.mount, &MountOptions::new())?;
        Ok(())
    }

    fn start(&self, spec: CreateSpec<'_>) -> lxc_rs::Result<()> {
        let lxcpath = LxcPath::new(self.mount.join("containers"))?;
        let container = Container::create(&lxcpath, spec, TIMEOUT)?.done()?;
        container.start(&StartOptions::new(), TIMEOUT)?.done()
    }

    fn snapshot(&self) -> io::Result<()> {
        let lxcpath = LxcPath::new(self.mount.join("containers"))?;
        let container = Container::open(&lxcpath, &self.container)?;
        let rootfs = Subvolume::open(container.dir().join("rootfs"))?;
        let name = format!("{}.1", self.container);
        rootfs.snapshot(Subvolume::open(&self.mount)?, name, Access::ReadOnly)?;
        Ok(())
    }
}

struct Daemon {
    store: Store,
    updates: Updates,
    raw_events: EventStream,
    containers: StateStream,
}

impl Daemon {
    fn open(store: Store) -> Result<Self, Error> {
        let drbd = Drbd::open()?;
        Ok(Self {
            updates: drbd.watch()?.into_stream()?,
            raw_events: drbd.events()?.into_stream()?,
            containers: StateEvents::open_path(store.mount.join("containers"))?.into_stream()?,
            store,
        })
    }

    async fn run(mut self) -> Result<(), Error> {
        let is_primary = |r: &drbd_nl::Resource| r.role == Role::Primary;
        println!("waiting for {}", self.store.resource);
        while !self
            .updates
            .state()
            .resource(&self.store.resource)
            .is_some_and(is_primary)
        {
            tokio::select! {
                update = self.updates.recv() => drop(update?),
                event = self.raw_events.recv() => drop(event?),
            }
        }
        let store = self.store.clone();
        spawn_blocking(move || store.mount()).await??;

        let store = self.store.clone();
        let spec = CreateSpec::new(store.container.clone())
            .config("lxc.net.0.type", "empty")
            .tree(&store.image)
            .populate_send(|rootfs| std::fs::write(rootfs.join("marker"), "populated"));
        spawn_blocking(move || store.start(spec)).await??;

        while self.containers.state(&self.store.container) != Some(State::Running) {
            if let StateEvent::Exited {
                container, status, ..
            } = self.containers.next_event().await?
                && container == self.store.container
            {
                return Err(io::Error::other(format!("{container}: {status}")).into());
            }
        }
        Ok(spawn_blocking(move || self.store.snapshot()).await??)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    tokio::spawn(Daemon::open(Store::from_arguments()?)?.run()).await?
}
