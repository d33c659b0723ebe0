//! A node's configuration files in memory, and edits that keep their comments.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use drbd_conf::{Config, Document, NodeView};
use ha_failover::operate::HELPER;
use ha_failover::{Error, ErrorKind, Placement, Resource, Result};
use serde::{Deserialize, Serialize};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike};

/// The fencing policy with which no acknowledged write is lost.
pub(crate) const SAFE_FENCING: &str = "resource-and-stonith";

/// The placement and DRBD's configuration of one node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Files {
    /// Empty if the node has none.
    pub(crate) placement: String,
    pub(crate) drbd_conf: PathBuf,
    /// drbd.conf and the files that it includes.
    pub(crate) drbd: BTreeMap<PathBuf, String>,
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The texts hold secrets.
        f.debug_struct("Files")
            .field("drbd", &self.drbd.keys())
            .finish_non_exhaustive()
    }
}

/// Whether a file of DRBD's configuration has more than comments.
pub(crate) fn has_settings(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.any(|line| !line.is_empty() && !line.starts_with('#'))
}

pub(crate) fn invalid_drbd_conf(error: drbd_conf::Error) -> Error {
    Error::new(ErrorKind::DrbdConf, error.to_string())
}

impl Files {
    /// Parses the placement.
    ///
    /// # Errors
    ///
    /// As [`Placement::parse`].
    pub fn placement(&self) -> Result<Placement> {
        Placement::parse(&self.placement, "placement.toml")
    }

    /// The resources; none if the placement is missing or invalid.
    pub(crate) fn resources(&self) -> Vec<Resource> {
        self.placement()
            .map(|placement| placement.resources)
            .unwrap_or_default()
    }

    /// Edits a `[[resource]]` of the placement.
    ///
    /// # Errors
    ///
    /// If the placement is invalid or lacks the resource, and those of `edit`.
    pub fn edit_resource(
        &mut self,
        name: &str,
        edit: impl FnOnce(&mut Table) -> Result<()>,
    ) -> Result<()> {
        self.placement()?.resource(name)?;
        let mut document = self.document()?;
        resource_table(&mut document, name).map_or(Ok(()), edit)?;
        self.placement = document.to_string();
        Ok(())
    }

    /// Replaces a table of a resource, or removes it.
    pub(crate) fn set_table(
        &mut self,
        resource: &str,
        key: &str,
        new: Option<Table>,
    ) -> Result<()> {
        self.edit_resource(resource, |table| {
            match new {
                Some(new) => table[key] = Item::Table(new),
                None => drop(table.remove(key)),
            }
            Ok(())
        })
    }

    /// Makes DRBD suspend I/O when it loses a peer, unless drbd.conf says so already.
    pub(crate) fn set_safe_fencing(&mut self, resource: &Resource, drbd9: bool) -> Result<()> {
        let view = self.drbd_view(&resource.name, &resource.owner)?;
        let of_disk = view
            .volumes
            .iter()
            .find_map(|volume| volume.options.text("fencing"));
        let replicas = view
            .peers
            .iter()
            .filter(|peer| resource.has_data(peer.name.as_str()));
        let is_set =
            { replicas }.all(|peer| of_disk.or(peer.net.text("fencing")) == Some(SAFE_FENCING));
        let has_handler = view.handlers.text("fence-peer").is_some();
        self.edit_drbd(&resource.name, |document, head| {
            if !is_set {
                let [section, other] = if drbd9 {
                    ["net", "disk"]
                } else {
                    ["disk", "net"]
                };
                document.remove(&[head, other], "fencing")?;
                document.set(&[head, section], "fencing", SAFE_FENCING)?;
            }
            if !is_set && !has_handler {
                document.set(
                    &[head, "handlers"],
                    "fence-peer",
                    &format!("{HELPER} fence-peer"),
                )?;
            }
            Ok(())
        })
    }

    pub(crate) fn document(&self) -> Result<DocumentMut> {
        // toml_edit's own message would quote the line, which may hold a secret.
        self.placement.parse().map_err(|_| {
            self.placement().err().unwrap_or_else(|| {
                Error::new(ErrorKind::Placement, "the placement is not valid TOML")
            })
        })
    }

    /// Sets a node's `ssh` in one resource.
    pub(crate) fn set_ssh(&mut self, resource: &str, node: &str, destination: &str) -> Result<()> {
        self.edit_resource(resource, |table| {
            if let Some(entry) = node_table(table, node) {
                let slot = entry.entry("ssh").or_insert(toml_edit::value(destination));
                if let Some(value) = slot.as_value_mut() {
                    let decor = value.decor().clone();
                    *value = destination.into();
                    *value.decor_mut() = decor;
                }
            }
            Ok(())
        })
    }

    pub(crate) fn drbd_config(&self) -> Result<Config> {
        Config::from_files(&self.drbd_conf, &self.drbd).map_err(invalid_drbd_conf)
    }

    pub(crate) fn drbd_view(&self, resource: &str, node: &str) -> Result<NodeView> {
        self.drbd_config()?
            .require(resource)
            .and_then(|r| r.for_node(node))
            .map_err(invalid_drbd_conf)
    }

    /// Whether both have the same effect, apart from each node's `[local]` and `ssh` entries.
    pub(crate) fn has_same_settings(&self, other: &Files) -> bool {
        let digests = |files: &Files| {
            BTreeMap::from_iter(
                files
                    .resources()
                    .iter()
                    .map(|r| (r.name.clone(), r.digest())),
            )
        };
        self == other || (digests(self) == digests(other) && self.has_same_drbd_settings(other))
    }

    pub(crate) fn has_same_drbd_settings(&self, other: &Files) -> bool {
        let (Ok(ours), Ok(theirs)) = (self.drbd_config(), other.drbd_config()) else {
            return self.drbd == other.drbd;
        };
        let same = |resource: &drbd_conf::Resource| {
            resource.nodes().iter().all(|node| {
                match (
                    resource.for_node(node),
                    theirs
                        .resource(resource.name.as_str())
                        .map(|r| r.for_node(node)),
                ) {
                    (Ok(a), Some(Ok(b))) => a.has_same_settings(&b),
                    (a, b) => a.is_err() && b.is_some_and(|b| b.is_err()),
                }
            })
        };
        ours.resources.len() == theirs.resources.len() && ours.resources.iter().all(same)
    }

    /// Writes down the node ids that DRBD 9 derives from the addresses in `before`, since its metadata stores them.
    pub(crate) fn pin_node_ids(&mut self, resource: &Resource, before: &Files) -> Result<()> {
        let id = |node: &str| before.drbd_view(&resource.name, node).ok()?.node_id;
        self.edit_drbd(&resource.name, |document, head| {
            for (node, id) in resource
                .nodes
                .keys()
                .filter_map(|node| Some((node, id(node)?)))
            {
                if let Some(on) = host_section(document, head, node)
                    && document.get(&[head, &on], "node-id").is_none()
                {
                    document.set(&[head, &on], "node-id", &id.to_string())?;
                }
            }
            Ok(())
        })
    }

    pub(crate) fn drbd_directory(&self) -> &Path {
        self.drbd_conf.parent().unwrap_or(Path::new("/"))
    }

    /// Edits the file that defines a resource. `edit` also gets the head of its block.
    pub(crate) fn edit_drbd(
        &mut self,
        resource: &str,
        edit: impl FnOnce(&mut Document, &str) -> drbd_conf::Result<()>,
    ) -> Result<()> {
        let path = self
            .drbd_config()?
            .require(resource)
            .map_err(invalid_drbd_conf)?
            .location()
            .file;
        let text = self.drbd.entry(path.clone()).or_default();
        let mut document = Document::parse(text.as_str(), path).map_err(invalid_drbd_conf)?;
        edit(&mut document, &format!("resource {resource}")).map_err(invalid_drbd_conf)?;
        document.text().clone_into(text);
        Ok(())
    }

    /// Sets `disk` or `meta-disk` of a volume for one node only.
    pub(crate) fn set_device(
        &mut self,
        resource: &str,
        node: &str,
        volume: u32,
        keyword: &str,
        device: &Path,
    ) -> Result<()> {
        self.edit_drbd(resource, |document, head| {
            let on = host_section(document, head, node).unwrap_or_else(|| format!("on {node}"));
            let volume = format!("volume {volume}");
            let mut block = vec![head, on.as_str()];
            if document.heads(&block).contains(&volume) || document.heads(&[head]).contains(&volume)
            {
                block.push(&volume);
            }
            if keyword == "meta-disk" {
                document.remove(&block, "flexible-meta-disk")?;
            }
            document.set(&block, keyword, &device.to_string_lossy())
        })
    }

    /// These files as the node with the files `own` should have them: with its own `[local]`, and
    /// its own `ssh` entries unless they are the same as in `previous`, the last version of these.
    pub(crate) fn adapted_to(&self, own: &Files, previous: Option<&Files>) -> Result<Files> {
        let mut new = self.clone();
        let Ok(theirs) = own.placement() else {
            return Ok(new);
        };
        let ours = self.placement()?;
        if ours.local != theirs.local {
            let mut document = self.document()?;
            document.remove("local");
            if let Some(mut local) = own.document()?.remove("local") {
                if let Some(table) = local.as_table_mut() {
                    table.set_position(Some(0));
                }
                document.insert("local", local);
            }
            new.placement = document.to_string();
            let moved = |path: &PathBuf| match path.strip_prefix(self.drbd_directory()) {
                _ if *path == self.drbd_conf => own.drbd_conf.clone(),
                Ok(relative) => own.drbd_directory().join(relative),
                Err(_) => path.clone(),
            };
            new.drbd = self
                .drbd
                .iter()
                .map(|(path, text)| (moved(path), text.clone()))
                .collect();
            new.drbd_conf.clone_from(&own.drbd_conf);
        }
        let previous = previous.map(Files::resources).unwrap_or_default();
        for resource in &ours.resources {
            for (node, entry) in &resource.nodes {
                let ssh_in = |all: &[Resource]| {
                    all.iter()
                        .find(|r| r.name == resource.name)?
                        .nodes
                        .get(node)?
                        .ssh
                        .clone()
                };
                let kept = ssh_in(&theirs.resources);
                if kept != entry.ssh
                    && kept != ssh_in(&previous)
                    && let Some(kept) = kept
                {
                    new.set_ssh(&resource.name, node, &kept)?;
                }
            }
        }
        Ok(new)
    }
}

/// The head of a node's `on` section.
pub(crate) fn host_section(document: &Document, resource: &str, node: &str) -> Option<String> {
    let names_node = |on: &String| {
        on.strip_prefix("on ").is_some_and(|names| {
            names
                .split(' ')
                .any(|name| drbd_conf::same_host(name, node))
        })
    };
    document.heads(&[resource]).into_iter().find(names_node)
}

/// The `[[resource]]` tables. An inline array is converted.
pub(crate) fn resource_tables(document: &mut DocumentMut) -> Option<&mut ArrayOfTables> {
    let item = document.get_mut("resource")?;
    *item = std::mem::take(item)
        .into_array_of_tables()
        .map_or_else(|other| other, Item::ArrayOfTables);
    item.as_array_of_tables_mut()
}

pub(crate) fn resource_table<'a>(
    document: &'a mut DocumentMut,
    name: &str,
) -> Option<&'a mut Table> {
    resource_tables(document)?
        .iter_mut()
        .find(|table| table.get("name").and_then(Item::as_str) == Some(name))
}

/// A node's entry, in either version of the format.
fn node_table<'a>(resource: &'a mut Table, node: &str) -> Option<&'a mut dyn TableLike> {
    if resource.contains_key("nodes") {
        return resource
            .get_mut("nodes")?
            .as_table_like_mut()?
            .get_mut(node)?
            .as_table_like_mut();
    }
    let list = resource.get_mut("node")?;
    let index = (0_usize..)
        .map_while(|n| list.get(n))
        .position(|entry| entry.get("name").and_then(Item::as_str) == Some(node))?;
    list.get_mut(index)?.as_table_like_mut()
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    pub(crate) fn example(body: &str) -> Files {
        Files {
            placement: include_str!("../../../ha-failover/examples/placement.toml").to_owned(),
            drbd_conf: "/etc/drbd.conf".into(),
            drbd: BTreeMap::from([
                ("/etc/drbd.conf".into(), "include \"drbd.d/*.res\";".into()),
                (
                    "/etc/drbd.d/r0.res".into(),
                    format!("resource r0 {{ # ours\n{body}\n}}\n"),
                ),
            ]),
        }
    }

    #[test]
    fn set_device_changes_the_disk_of_one_node_wherever_drbd_conf_defines_it() {
        let volume =
            "device /dev/drbd0; disk { on-io-error detach; } disk /dev/sdb; meta-disk internal;";
        let numbered = format!("volume 0 {{ {volume} }}");
        for (shared, own) in [(volume, ""), ("", volume), (&numbered, ""), ("", &numbered)] {
            let mut files = example(&format!(
                "{shared}\non node1 {{ {own} address 10.0.254.1:7788; }}\non \"node2\" {{ {own} address 10.0.254.2:7788; }}"
            ));
            files
                .set_device(
                    "r0",
                    "node2",
                    0,
                    "disk",
                    Path::new("/dev/disk/by-path/pci-0:1-part1"),
                )
                .unwrap();
            for (node, disk) in [
                ("node1", "/dev/sdb"),
                ("node2", "/dev/disk/by-path/pci-0:1-part1"),
            ] {
                let view = files.drbd_view("r0", node).unwrap();
                assert_eq!(view.volumes[0].disk.as_deref(), Some(Path::new(disk)));
                assert!(view.volumes[0].options.get("on-io-error").is_some());
            }
            assert!(files.drbd.values().any(|text| text.contains("# ours")));
        }
    }

    #[test]
    fn edit_adapted_to_another_node_keeps_the_local_settings_of_that_node() {
        let previous = example("");
        let (mut edited, mut own) = (previous.clone(), previous.clone());
        assert_eq!(edited.adapted_to(&own, None).unwrap(), edited);
        own.placement = own.placement.replace("/var/lib/ha-failover", "/state");
        own.set_ssh("r0", "node1", "alias").unwrap();
        edited.set_ssh("r0", "node2", "moved").unwrap();
        let new = edited.adapted_to(&own, Some(&previous)).unwrap();
        assert_eq!(
            new.placement,
            own.placement.replace("ssh = \"node2\"", "ssh = \"moved\"")
        );
    }
}
