//! Whether a running container's interfaces are still connected to the host's links.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use lxc_rs::{ConfigFile, Container};
use node_ops::links::{self, PortVlans};

use ha_core::error::{Error, ErrorKind, Result};

/// An interface of a running container that leads to a link of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// Such as `lxc.net.0`.
    key: String,
    link: String,
    kind: Kind,
    /// LXC sets it up. Otherwise the container may leave it down.
    starts_up: bool,
    /// A script has set the port up, in ways that are unknown here.
    has_script: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// The host's end of it, which is a port of the bridge.
    Veth(String),
    /// A macvlan, ipvlan or VLAN interface, with the number of earlier ones on the same parent. It disappears with that.
    Child(usize),
    /// A link that has moved into the container, with its name there.
    Physical(String),
}

impl Interface {
    /// Asks the container's monitor for its interfaces. A container that does not run has none.
    #[must_use]
    pub fn all_of(container: &Container) -> Vec<Self> {
        let config = ConfigFile::parse(&container.config_text().unwrap_or_default());
        let items = config.expanded(Path::new("/"));
        let keys = items.iter().filter(|item| item.key.starts_with("lxc.net."));
        let keys = BTreeSet::from_iter(keys.filter_map(|item| item.key.strip_suffix(".link")));
        let mut parents = Vec::new();
        let read = |key: &str| {
            let item = |part| running(container, key, part);
            let link = item("link")?;
            let kind = match item("type")?.as_str() {
                "veth" if item("veth.mode").as_deref() == Some("router") => return None,
                "veth" => Kind::Veth(item("veth.pair")?),
                "macvlan" | "ipvlan" | "vlan" => {
                    let earlier = parents.iter().filter(|it| **it == link).count();
                    parents.push(link.clone());
                    Kind::Child(earlier)
                }
                "phys" => Kind::Physical(item("name").unwrap_or_else(|| link.clone())),
                _ => return None,
            };
            Some(Interface {
                starts_up: item("flags").is_some(),
                key: key.to_owned(),
                has_script: item("script.up").is_some_and(|it| !it.is_empty()),
                link,
                kind,
            })
        };
        keys.into_iter().filter_map(read).collect()
    }

    /// The bridge or parent link on the host.
    #[must_use]
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Whether its [link](Self::link) is still on the host, unlike a physical interface.
    #[must_use]
    pub fn leads_to_host(&self) -> bool {
        !matches!(self.kind, Kind::Physical(_))
    }

    /// Why no traffic passes between it and its link. `init` is the container's first process.
    pub(crate) fn fault(&self, init: u32) -> Option<String> {
        let Interface {
            key, link, kind, ..
        } = self;
        let Kind::Veth(port) = kind else {
            return self.fault_inside(init);
        };
        let is_in_place = |master: &String| master == link || master == "ovs-system";
        match master_of(port) {
            _ if !sysfs(port).exists() => Some(format!("{key} ({port}) has been deleted")),
            Some(master) if !is_in_place(&master) => {
                Some(format!("{key} ({port}) is on {master} instead of {link}"))
            }
            None => Some(format!("{key} ({port}) has left the bridge {link}")),
            Some(_) if !is_up(port) => Some(format!("{key} ({port}) is down on the host")),
            Some(_) => (self.starts_up && attribute(port, "carrier").as_deref() == Some("0"))
                .then(|| format!("{key} is down in the container")),
        }
    }

    /// What cannot be examined is no fault.
    fn fault_inside(&self, init: u32) -> Option<String> {
        let Interface { key, link, .. } = self;
        let mut inside = node_ops::netns::in_network_namespace_of(init, links::list)
            .ok()?
            .ok()?;
        let earlier = match &self.kind {
            Kind::Child(earlier) => {
                let parent = attribute(link, "ifindex").and_then(|it| it.parse().ok());
                inside.retain(|it| parent.is_some() && it.peer == parent);
                *earlier
            }
            // The container may have renamed it.
            Kind::Physical(name) => {
                inside = vec![inside.into_iter().find(|it| it.name == *name)?];
                0
            }
            Kind::Veth(_) => return None,
        };
        match inside.get(earlier) {
            None => Some(format!("{key} has disappeared from {link}")),
            Some(it) if !it.up => self
                .starts_up
                .then(|| format!("{key} is down in the container")),
            // The probe of the host's links covers a parent.
            Some(it) => (!it.running && !self.leads_to_host())
                .then(|| format!("{key} ({link}) has no carrier")),
        }
    }

    /// Whether it has left its Linux bridge, and [`Interface::reattach`] could put it back now. Does not block.
    #[must_use]
    pub fn is_loose(&self) -> bool {
        let Kind::Veth(port) = &self.kind else {
            return false;
        };
        !self.has_script
            && master_of(port).is_none()
            && sysfs(port).exists()
            && sysfs(&self.link).join("bridge").exists()
            && is_up(&self.link)
    }

    /// Makes it a port of its bridge again, in its VLANs, and announces the container's addresses.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] if the kernel refuses, or the bridge would ignore the VLANs. It then stays off the bridge.
    pub fn reattach(&self, container: &Container) -> Result<()> {
        let Interface {
            key, link, kind, ..
        } = self;
        let Kind::Veth(port) = kind else {
            return Ok(());
        };
        let vlans = self.vlans(container)?;
        if vlans.is_some() && attribute(link, "bridge/vlan_filtering").as_deref() != Some("1") {
            let text = format!("{key} has VLANs, but the bridge {link} does not filter them");
            return Err(Error::new(ErrorKind::Observe, text));
        }
        let attach = || match &vlans {
            Some(vlans) => links::add_port_in_vlans(link, port, vlans),
            None => links::add_port(link, port),
        };
        let attached = attach().and_then(|_| links::set_up(port));
        let _ = attached.map_err(|e| Error::host(ErrorKind::Observe, e))?;
        // The switches also learn the way from the container's next frame.
        let _ = container.announce(&[]);
        Ok(())
    }

    /// `None` if it is in the bridge's default VLAN alone.
    fn vlans(&self, container: &Container) -> Result<Option<PortVlans>> {
        let ask = |part| {
            let value = container.running_config_item(&format!("{}.{part}", self.key));
            let unknown = |e| Error::new(ErrorKind::Observe, "cannot read its VLANs").caused_by(e);
            let value = value.map_err(unknown)?.unwrap_or_default();
            let value = value.to_string_lossy();
            let ids = value.split_whitespace().filter_map(|id| id.parse().ok());
            Ok::<Vec<u16>, Error>(ids.filter(|id| *id != 0).collect())
        };
        let (own, tagged) = (ask("veth.vlan.id")?, ask("veth.vlan.tagged.id")?);
        // The monitor answers 0 both for `none` and for no setting.
        let config = ConfigFile::parse(&container.config_text().unwrap_or_default());
        let key = format!("{}.veth.vlan.id", self.key);
        let items = config.expanded(Path::new("/"));
        let last = items.iter().rfind(|item| item.key == key);
        let is_none = last.is_some_and(|item| item.value == "none");
        let default = || attribute(&self.link, "bridge/default_pvid")?.parse().ok();
        let untagged = match own.first() {
            Some(id) => Some(*id),
            None if is_none => None,
            None if tagged.is_empty() => return Ok(None),
            None => default().filter(|id| *id != 0),
        };
        Ok(Some(PortVlans::new(untagged, tagged)))
    }
}

fn running(container: &Container, key: &str, part: &str) -> Option<String> {
    let value = container.running_config_item(&format!("{key}.{part}"));
    Some(value.ok()??.to_str()?.trim().to_owned())
}

fn sysfs(link: &str) -> PathBuf {
    Path::new("/sys/class/net").join(link)
}

fn attribute(link: &str, name: &str) -> Option<String> {
    let text = bounded_read::read_to_string(sysfs(link).join(name), Limit::KERNEL).ok()?;
    Some(text.trim().to_owned())
}

fn master_of(port: &str) -> Option<String> {
    let master = fs::read_link(sysfs(port).join("master")).ok()?;
    Some(master.file_name()?.to_string_lossy().into_owned())
}

fn is_up(link: &str) -> bool {
    let flags = attribute(link, "flags");
    let flags = flags.and_then(|it| i32::from_str_radix(it.strip_prefix("0x")?, 16).ok());
    flags.is_some_and(|flags| flags & libc::IFF_UP != 0)
}
