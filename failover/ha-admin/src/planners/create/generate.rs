//! Writes the configuration of a new store.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use drbd_conf::Document;
use ha_failover::operate::HELPER;
use ha_failover::placement::{EngineKind, Timing};
use ha_failover::{Resource, Result};
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

use super::options::Create;
use crate::base::error::usage;
use crate::model::files::{Files, invalid_drbd_conf, resource_table, resource_tables};
use crate::planners::enable::fencing::command_table;

const HEADER: &str = "# Written by `failover create`. After an edit, run `failover apply`.\n";

/// What was chosen for a new store. The lists are in the order of its nodes.
pub(super) struct Choices {
    pub(super) minor: u32,
    pub(super) port: u16,
    pub(super) secret: String,
    pub(super) drbd9: bool,
    pub(super) backing: Vec<PathBuf>,
    pub(super) ssh: Vec<String>,
}

impl Choices {
    /// Takes over what an earlier run has chosen.
    pub(super) fn keep(&mut self, files: &Files, create: &Create) {
        let Ok(view) = files.drbd_view(&create.name, &create.nodes[0].name) else {
            return;
        };
        let peer = view.peers.first();
        self.minor = view.volume(0).map_or(self.minor, |volume| volume.minor);
        self.port = peer
            .and_then(|p| p.paths.first())
            .map_or(self.port, |(own, _)| own.socket.port());
        if let Some(secret) = peer.and_then(|p| p.net.text("shared-secret")) {
            secret.clone_into(&mut self.secret);
        }
    }
}

impl Create {
    /// The files of an existing store, with the options that were given.
    pub(super) fn with_options(&self, files: &Files) -> Result<Files> {
        let mut files = files.clone();
        files.edit_drbd(&self.name, |document, head| {
            if let Some(timing) = self.timing {
                document.set(&[head, "net"], "ping-int", &timing.ping_int().to_string())?;
                document.set(
                    &[head, "net"],
                    "ping-timeout",
                    &timing.ping_timeout().to_string(),
                )?;
            }
            self.drbd_options
                .iter()
                .try_for_each(|o| document.set(&[head, &o.section], &o.name, &o.value))
        })?;
        self.add_to_placement(&mut files, &[]).map(|()| files)
    }

    fn fence(&self) -> Option<Table> {
        self.fence_command.as_deref().map(command_table)
    }

    fn resource_path(&self, files: &Files) -> PathBuf {
        files
            .drbd_directory()
            .join(format!("drbd.d/{}.res", self.name))
    }

    /// The resource file that an earlier run has written.
    pub(super) fn generated<'f>(&self, files: &'f Files) -> Option<&'f String> {
        files
            .drbd
            .get(&self.resource_path(files))
            .filter(|text| text.starts_with(HEADER))
    }

    /// Another store of the same nodes, whose fencing, automatic failover and backups the new one shares.
    pub(super) fn sibling(&self, files: &Files) -> Option<Resource> {
        let same_nodes = |r: &Resource| {
            r.name != self.name
                && r.data_nodes().len() == self.nodes.len()
                && self.nodes.iter().all(|node| r.has_data(&node.name))
        };
        files.resources().into_iter().find(same_nodes)
    }

    pub(super) fn resource_file(&self, files: &Files, choices: &Choices) -> Result<String> {
        let timing = self.timing.unwrap_or(Timing::Balanced);
        // The store inherits its sibling's client lease, which needs the shortest pings.
        let shared = self.sibling(files).and_then(|sibling| sibling.automatic);
        let has_client_lease = shared.is_some_and(|it| !it.client_lease.is_zero());
        let fastest = (has_client_lease && self.timing.is_none()).then_some(Timing::Fast);
        let (name, secret, ping_int, ping_timeout) = (
            &self.name,
            &choices.secret,
            fastest.unwrap_or(timing).ping_int(),
            timing.ping_timeout(),
        );
        let mut text = format!(
            r#"{HEADER}resource {name} {{
    net {{
        protocol C;
        cram-hmac-alg sha256;
        shared-secret "{secret}";
        verify-alg sha256;
        max-buffers 32000;
        ping-int {ping_int};
        ping-timeout {ping_timeout};
    }}
    disk {{
        on-io-error detach;
        resync-rate 100M;
        c-fill-target 2M;
        c-min-rate 20M;
        c-max-rate 500M;
    }}
    handlers {{
        fence-peer "{HELPER} fence-peer";
    }}
"#
        );
        let mesh = self.nodes.len() > 2;
        for (id, node) in self.nodes.iter().enumerate() {
            let family = if node.address.is_ipv6() { "ipv6 " } else { "" };
            let id = if choices.drbd9 {
                format!("        node-id {id};\n")
            } else {
                String::new()
            };
            let address = SocketAddr::new(node.address, choices.port);
            text += &format!(
                "    on {} {{\n{id}        address {family}{address};\n        device /dev/drbd{};\n    }}\n",
                node.name, choices.minor
            );
        }
        if mesh {
            let names: Vec<_> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            text += &format!(
                "    connection-mesh {{\n        hosts {};\n    }}\n",
                names.join(" ")
            );
        }
        let mut document =
            Document::parse(text + "}\n", self.resource_path(files)).map_err(invalid_drbd_conf)?;
        let head = format!("resource {name}");
        let mut set = |block: &str, keyword: &str, value: &str| {
            document
                .set(&[&head, block], keyword, value)
                .map_err(invalid_drbd_conf)
        };
        set(
            if choices.drbd9 { "net" } else { "disk" },
            "fencing",
            "resource-and-stonith",
        )?;
        if choices.drbd9 {
            set("options", "auto-promote", "no")?;
        }
        for (node, backing) in self.nodes.iter().zip(&choices.backing) {
            let on = format!("on {}", node.name);
            set(&on, "disk", &backing.to_string_lossy())?;
            set(
                &on,
                "meta-disk",
                &node
                    .meta_disk
                    .as_deref()
                    .unwrap_or(Path::new("internal"))
                    .to_string_lossy(),
            )?;
        }
        for option in &self.drbd_options {
            set(&option.section, &option.name, &option.value)?;
        }
        Ok(document.text().to_owned())
    }

    /// Adds the resource file, and includes it from drbd.conf. With `renew`, it replaces that of an earlier run.
    pub(super) fn add_to_drbd_conf(
        &self,
        files: &mut Files,
        text: &str,
        renew: bool,
    ) -> Result<()> {
        let (name, path) = (&self.name, self.resource_path(files));
        let main = files.drbd_conf.clone();
        files.drbd.entry(main.clone()).or_insert_with(|| {
            "global { usage-count no; }\ninclude \"drbd.d/*.res\";\n".to_owned()
        });
        if self.generated(files).is_none()
            && (files.drbd.contains_key(&path) || files.drbd_config()?.resource(name).is_some())
        {
            return Err(usage(format!(
                "DRBD's configuration already has a resource or file named {name}"
            ))
            .remedy("choose another name; `failover init` adopts an existing resource"));
        }
        if renew || !files.drbd.contains_key(&path) {
            files.drbd.insert(path, text.to_owned());
        }
        if files.drbd_config()?.resource(name).is_none() {
            files
                .drbd
                .entry(main)
                .or_default()
                .push_str(&format!("\ninclude \"drbd.d/{name}.res\";\n"));
        }
        Ok(())
    }

    pub(super) fn add_to_placement(&self, files: &mut Files, ssh: &[String]) -> Result<()> {
        if files.placement.trim().is_empty() {
            files.placement = format!("{HEADER}version = 2\n");
        } else if let Ok(placed) = files.placement()?.resource(&self.name) {
            let is_set = self
                .fence_command
                .as_deref()
                .is_some_and(|program| placed.fence.programs() == [program]);
            return self.fence().filter(|_| !is_set).map_or(Ok(()), |fence| {
                files.edit_resource(&self.name, |table| {
                    table["fence"] = Item::Table(fence);
                    Ok(())
                })
            });
        }
        let mut document = files.document()?;
        let mut table = Table::new();
        table["name"] = value(&self.name);
        table["mount"] = value(&*self.mount.to_string_lossy());
        table["lxcpath"] = value(&*self.mount.join("containers").to_string_lossy());
        table["mount_options"] = value(Array::from_iter(["noatime"]));
        let version1 = document.get("version").and_then(Item::as_integer) == Some(1);
        let mut nodes = ArrayOfTables::new();
        for (node, ssh) in self.nodes.iter().zip(ssh) {
            let address = node.address.to_string();
            let entry = [("name", &node.name), ("address", &address), ("ssh", ssh)];
            if version1 {
                table["nodes"][&node.name] = value(
                    entry
                        .into_iter()
                        .skip(1)
                        .collect::<toml_edit::InlineTable>(),
                );
            } else {
                nodes.push(entry.into_iter().collect());
            }
        }
        if version1 {
            table["owner"] = value(&self.nodes[0].name);
        } else {
            table["node"] = Item::ArrayOfTables(nodes);
        }
        if let Some(sibling) = self.sibling(files)
            && let Some(other) = resource_table(&mut document, &sibling.name)
        {
            let automatic = (sibling.engine() == Some(EngineKind::Etcd)).then_some("automatic");
            for key in ["fence"].into_iter().chain(automatic) {
                table[key] = other.get(key).cloned().unwrap_or_default();
            }
        }
        if let Some(fence) = self.fence() {
            table["fence"] = Item::Table(fence);
        }
        // Appended as text: copied tables remember their place in the document, and trailing comments stay put.
        let mut addition = DocumentMut::new();
        addition["resource"] = Item::ArrayOfTables([table].into_iter().collect());
        resource_tables(&mut document);
        files.placement = format!("{}\n\n{addition}", document.to_string().trim_end());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use drbd_conf::Drbdadm;

    use super::super::options::NewNode;
    use super::*;
    use crate::model::files::tests::example;

    fn add(files: &mut Files, addresses: &[&str], drbd9: bool) {
        let nodes = addresses.iter().zip(1..).map(|(address, n)| {
            NewNode::new(&format!("node{n}"), address.parse().unwrap(), "/dev/sdc")
        });
        let create = Create::new("r1", nodes.collect());
        let choices = Choices {
            minor: 1,
            port: 7789,
            secret: "secret".into(),
            drbd9,
            backing: vec!["/dev/sdc1".into(); 3],
            ssh: vec!["host".into(); 3],
        };
        let text = create.resource_file(files, &choices).unwrap();
        create.add_to_drbd_conf(files, &text, true).unwrap();
        create.add_to_placement(files, &choices.ssh).unwrap();
    }

    #[test]
    fn generated_files_have_no_findings_and_a_rerun_does_not_change_them() {
        for (addresses, reader) in [
            (&["10.0.0.1", "10.0.0.2"][..], Drbdadm::V84),
            (&["fd00::1", "fd00::2"], Drbdadm::V84),
            (
                &["10.0.0.1", "10.0.0.2", "10.0.0.3"],
                Drbdadm::V9 { utils: 22 },
            ),
        ] {
            let mut files = example("");
            files.placement.clear();
            files.drbd.clear();
            add(&mut files, addresses, reader != Drbdadm::V84);
            let findings = files.drbd_config().unwrap().findings_for(reader);
            assert!(findings.is_empty(), "{findings:#?}");
            assert_eq!(
                files.placement().unwrap().resources[0].nodes.len(),
                addresses.len()
            );
            let first = files.clone();
            add(&mut files, addresses, reader != Drbdadm::V84);
            assert_eq!(files, first);
        }
    }

    #[test]
    fn second_store_reuses_the_fence_device_and_is_appended_to_the_placement() {
        let version1 = "version = 1\n[[resource]]\nname = 'r0'\nmount = '/a'\nlxcpath = '/a/c'\nowner = 'node1'\n\
                        nodes.node1.address = '10.0.0.1'\nnodes.node2.address = '10.0.0.2'\n# the end";
        for before in [example("").placement, version1.to_owned()] {
            let mut files = example("");
            files.placement.clone_from(&before);
            files.drbd = [(files.drbd_conf.clone(), "# no include".to_owned())].into();
            add(&mut files, &["10.0.0.1", "10.0.0.2"], false);
            assert!(files.placement.starts_with(&before));
            let resources = files.placement().unwrap().resources;
            assert_eq!(resources[0].fence, resources[1].fence);
            files.drbd_view("r1", "node2").unwrap();
        }
    }
}
