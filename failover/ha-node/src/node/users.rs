//! Who else uses the data that an operation would take away.

use std::path::Path;

use ha_container::Usage;
use ha_container::users::{HOST_LXCPATH, Neighbours, Owner, User, host_processes};

use super::Node;
use super::step::{Performed, failed};
use ha_core::error::chain;
use ha_core::model::request::Request;

/// Holds a container's directory, under its name, while it is being deleted.
pub(super) const DELETING: &str = ".deleting";

/// Data of a container.
#[derive(Clone, Debug)]
pub(super) enum Data {
    /// Its directory and its snapshots.
    All(String),
    Root(String),
    Snapshot {
        container: String,
        name: String,
    },
}

impl Data {
    /// What a request deletes or replaces.
    pub(super) fn taken_by(request: &Request) -> Option<Self> {
        match request {
            Request::RemoveContainer { container, .. } => Some(Self::All(container.clone())),
            Request::Rollback { container, .. } => Some(Self::Root(container.clone())),
            Request::DeleteSnapshot {
                container, name, ..
            } => Some(Self::Snapshot {
                container: container.clone(),
                name: name.clone(),
            }),
            _ => None,
        }
    }

    fn container(&self) -> &str {
        let (Self::All(container) | Self::Root(container) | Self::Snapshot { container, .. }) =
            self;
        container
    }
}

impl Node {
    /// Has the facts include the [`data_users`](ha_core::model::facts::Facts::data_users) for the removal of a container.
    pub fn ask_users_of(&mut self, container: &str) {
        self.scope.users_of = Some(Data::All(container.to_owned()));
    }

    /// The same for the replacement of its root file system alone.
    pub fn ask_users_of_root(&mut self, container: &str) {
        self.scope.users_of = Some(Data::Root(container.to_owned()));
    }

    /// The other containers of this host.
    pub(super) fn neighbours(&self, container: &str) -> Neighbours {
        Neighbours::read(&self.resource.lxcpath.join(container), self.all_lxcpaths())
    }

    fn all_lxcpaths(&self) -> impl Iterator<Item = &Path> {
        let stores = self.lxcpaths.iter().map(AsRef::as_ref);
        stores.chain([Path::new(HOST_LXCPATH)])
    }

    pub(super) fn users(&self, data: &Data, owner: Owner) -> ha_container::Result<Vec<User>> {
        let container = data.container();
        if !ha_core::placement::is_plain_name(container) {
            return Ok(Vec::new());
        }
        let (lxcpath, snapshots) = (&self.resource.lxcpath, self.snapshot_dir(container));
        let home = lxcpath.join(container);
        let (dirs, scope) = match data {
            Data::All(_) => (
                vec![
                    home.clone(),
                    lxcpath.join(DELETING).join(container),
                    snapshots,
                ],
                home,
            ),
            Data::Root(_) => {
                let rootfs = Usage::read(&home)
                    .ok()
                    .and_then(|usage| usage.rootfs().cloned());
                (Vec::from_iter(rootfs.map(|rootfs| rootfs.path)), home)
            }
            Data::Snapshot { name, .. } => (vec![snapshots.join(name)], snapshots.join(name)),
        };
        let neighbours = match data {
            // A container may mount its own snapshot.
            Data::Snapshot { .. } => Neighbours::all(self.all_lxcpaths()),
            Data::All(_) | Data::Root(_) => self.neighbours(container),
        };
        let mut users = Vec::new();
        for dir in &dirs {
            users.extend(neighbours.users(dir, &scope, owner)?);
        }
        if let Data::All(_) = data {
            users.extend(host_processes(&self.resource.mount, &dirs)?);
        }
        Ok(users)
    }

    /// The plan has checked this too, but then the container's own mounts hid those of unknown processes.
    pub(super) fn refuse_if_used(&self, data: &Data) -> Performed<()> {
        let users = self
            .users(data, Owner::Stopped)
            .map_err(|e| failed(chain(&e)))?;
        if users.is_empty() {
            return Ok(());
        }
        let users: Vec<_> = users.iter().map(ToString::to_string).collect();
        let text = format!(
            "data of container {} is in use: {}",
            data.container(),
            users.join("; ")
        );
        Err(failed(text).remedy("end that use, and repeat the command; the data is unchanged"))
    }
}
