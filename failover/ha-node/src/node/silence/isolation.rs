//! Takes containers off the network in a way that can be undone: their processes keep running.

use lxc_rs::{Container as LxcContainer, LxcPath};
use node_ops::{links, netns};

use super::find::{self, Container, Search};
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::placement::Resource;

/// Makes all containers that run from the store of `resource` drop the frames that they send, until [`reconnect`].
/// Blocks while another task holds the kernel's lock for network configuration.
///
/// # Errors
///
/// If a container may still answer: it shares its network namespace, or has a queueing discipline of its own.
///
/// # Privileges
///
/// Root.
pub fn isolate(resource: &Resource) -> Result<()> {
    for container in running(resource, Search::Roots)? {
        // The second search may block, so it must not delay these. It reports their failures.
        let _ = each_link(&container, links::block_sending);
    }
    for container in running(resource, Search::Monitors)? {
        if container.shares_network {
            let why = format!("container {} shares its network", container.name);
            return Err(Error::new(ErrorKind::Observe, why));
        }
        each_link(&container, links::block_sending)?;
    }
    Ok(())
}

/// Ends [`isolate`], also that of another process, and announces the containers' addresses. Returns whether any
/// container was isolated.
///
/// # Errors
///
/// If a container stays off the network. The others are reconnected.
///
/// # Privileges
///
/// Root.
pub fn reconnect(resource: &Resource) -> Result<bool> {
    let (mut any, mut result) = (false, Ok(()));
    for container in running(resource, Search::Monitors)? {
        match each_link(&container, links::unblock_sending) {
            Ok(outcomes) if outcomes.contains(&node_ops::Outcome::Done) => {
                any = true;
                announce(resource, &container.name);
            }
            Ok(_) => {}
            Err(error) => result = Err(error),
        }
    }
    result.map(|()| any)
}

/// Opening a container reads the store, whose I/O may still be suspended. Clients ask again anyway.
fn announce(resource: &Resource, name: &str) {
    let (lxcpath, name) = (resource.lxcpath.clone(), name.to_owned());
    let work = move || LxcContainer::open(&LxcPath::spelled(&lxcpath)?, &*name)?.announce(&[]);
    let _ = std::thread::Builder::new()
        .name("ha-announce".into())
        .spawn(work);
}

fn running(resource: &Resource, search: Search) -> Result<Vec<Container>> {
    find::containers(resource, search)
        .map_err(|e| Error::new(ErrorKind::Observe, format!("cannot read /proc: {e}")))
}

/// Changes each link in the container's network namespaces. A link or namespace that disappears is no error.
fn each_link<T: Send>(
    container: &Container,
    change: fn(&links::Link) -> node_ops::Result<T>,
) -> Result<Vec<T>> {
    let in_namespace = || {
        let all = links::list()?.into_iter().filter(|link| link.name != "lo");
        let results = all.map(|link| (change(&link), link));
        let results =
            results.filter(|(result, link)| result.is_ok() || links::link(&link.name).is_ok());
        Vec::from_iter(results.map(|(result, _)| result))
            .into_iter()
            .collect::<node_ops::Result<Vec<T>>>()
    };
    let mut results = Vec::new();
    for &pid in &container.networks {
        match netns::in_network_namespace_of(pid, in_namespace).and_then(|done| done) {
            Ok(more) => results.extend(more),
            Err(_) if !find::is_running(pid) => {}
            Err(e) => {
                let why = format!("container {}: {}", container.name, chain(&e));
                return Err(Error::new(ErrorKind::Observe, why));
            }
        }
    }
    Ok(results)
}
