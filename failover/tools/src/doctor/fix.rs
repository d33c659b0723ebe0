//! Writes corrected files: corrects what needs no decision, and leaves the rest unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use drbd_conf::{Config, Document, Drbdadm, HostName, Resource};
use node_ops::files::{self, Replacement};

use super::error::{Error, Result};
use super::files::{TextFile, sorted_entries};
use super::lxc::{Link, LxcFile};
use super::lxc_checks;
use super::network::is_stanza;
use super::report::Fix;
use super::tree::Tree;

pub(super) const FENCE_HANDLER: &str = "/usr/lib/ha-failover/drbd-helper fence-peer";

/// Writes the corrected files of every tree to `into/NODE`.
pub(super) fn write(
    trees: &BTreeMap<String, Tree>,
    into: &Path,
    reader: Drbdadm,
) -> Result<Vec<Fix>> {
    match fs::read_dir(into).map(|mut entries| entries.next().is_some()) {
        Ok(true) => return Err(Error::NotEmpty(into.to_owned())),
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            return Err(Error::io(into, e));
        }
        _ => {}
    }
    let mut fixed = Vec::new();
    for tree in trees.values() {
        let mut writer = Writer {
            tree,
            into: into.join(&tree.name),
            reader,
            fixed: &mut fixed,
        };
        private_dir(&writer.into)?;
        writer.drbd()?;
        let bridges = bridges(trees, tree);
        for file in tree.network.iter().flat_map(|network| &network.files) {
            writer.lines(file, &mut |text| interfaces(text, &bridges))?;
        }
        writer.copies(&[
            "etc/systemd/network",
            "etc/NetworkManager/system-connections",
            "etc/netplan",
            "etc/default/lxc-net",
            "etc/lxc/lxc.conf",
        ])?;
        if let Some(file) = &tree.fstab {
            writer.each_line(file, fstab)?;
        }
        for file in &tree.modprobe {
            writer.each_line(file, modprobe)?;
        }
        for file in &tree.lxc {
            writer.lxc(file)?;
        }
        for link in &tree.links {
            writer.link(link)?;
        }
    }
    Ok(fixed)
}

/// Corrected files may contain secrets, so the directory is private.
fn private_dir(dir: &Path) -> Result<()> {
    files::make_dirs(dir, files::PRIVATE_DIR).map_err(Error::from)
}

struct Writer<'a> {
    tree: &'a Tree,
    into: PathBuf,
    reader: Drbdadm,
    fixed: &'a mut Vec<Fix>,
}

impl Writer<'_> {
    /// A file's path relative to the root of its node. Included files from outside are not written.
    fn inside(&self, file: &Path) -> Option<PathBuf> {
        file.strip_prefix(&self.tree.root).ok().map(Path::to_owned)
    }

    fn note(&mut self, file: &Path, what: impl IntoIterator<Item = String>) {
        for what in what {
            self.fixed.push(Fix {
                node: self.tree.name.clone(),
                file: file.display().to_string(),
                what,
            });
        }
    }

    fn place(&self, file: &Path) -> Result<PathBuf> {
        let to = self.into.join(file);
        let dir = to.parent().unwrap_or(&self.into);
        private_dir(dir)?;
        Ok(to)
    }

    /// Writes a copy, with the mode of its original.
    fn write(&self, original: &Path, name: &Path, bytes: &[u8]) -> Result<()> {
        let to = self.place(name)?;
        let mode = fs::metadata(original)
            .map_err(|e| Error::io(original, e))?
            .mode();
        let written = Replacement::of(&to).and_then(|new| {
            let mut new = new.mode(mode);
            new.write(bytes)?;
            new.commit()
        });
        written.map_err(Error::from)
    }

    /// Writes a file after `change`, which returns a description of each change.
    fn lines(
        &mut self,
        file: &TextFile,
        change: &mut dyn FnMut(&str) -> (String, Vec<String>),
    ) -> Result<()> {
        let Some(name) = self.inside(&file.file) else {
            return Ok(());
        };
        let (text, what) = change(&file.text);
        self.write(&file.file, &name, text.as_bytes())?;
        self.note(&name, what);
        Ok(())
    }

    /// Like [`Writer::lines`], for one line at a time; `None` keeps the line.
    fn each_line(
        &mut self,
        file: &TextFile,
        change: fn(&str) -> Option<(String, String)>,
    ) -> Result<()> {
        self.lines(file, &mut |text| {
            let mut what = Vec::new();
            let line = |line: &str| match change(line) {
                Some((new, said)) => {
                    what.push(said);
                    new
                }
                None => line.to_owned(),
            };
            let lines: Vec<_> = text.split('\n').map(line).collect();
            (lines.join("\n"), what)
        })
    }

    /// Writes a configuration of liblxc, corrected.
    fn lxc(&mut self, file: &LxcFile) -> Result<()> {
        let Some(name) = self.inside(&file.file) else {
            return Ok(());
        };
        let (config, what) = file.corrected(&self.tree.root, &self.tree.lxc);
        self.write(&file.file, &name, &config.to_bytes())?;
        self.note(&name, what);
        // An included directory must exist even if it is empty.
        for item in file.config.items().filter(|item| item.key == "lxc.include") {
            let dir = Path::new(item.value);
            let dir = dir.strip_prefix("/").unwrap_or(dir);
            if self.tree.root.join(dir).is_dir() {
                private_dir(&self.into.join(dir))?;
            }
        }
        Ok(())
    }

    /// Creates an unchanged link.
    fn link(&self, link: &Link) -> Result<()> {
        let Some(name) = self.inside(&link.link) else {
            return Ok(());
        };
        let to = self.place(&name)?;
        std::os::unix::fs::symlink(&link.target, &to).map_err(|e| Error::io(&to, e))
    }

    /// Copies files, and the files in directories, that are checked but never corrected.
    fn copies(&self, paths: &[&str]) -> Result<()> {
        for path in paths {
            let from = self.tree.root.join(path);
            let files = match from.is_dir() {
                true => sorted_entries(&from)?,
                false => vec![from],
            };
            for file in files.iter().filter(|file| file.is_file()) {
                let Some(name) = self.inside(file) else {
                    continue;
                };
                let bytes =
                    bounded_read::read(file, Limit::CONFIG).map_err(|e| Error::io(file, e))?;
                self.write(file, &name, &bytes)?;
            }
        }
        Ok(())
    }

    fn copy_drbd_unchanged(&mut self) -> Result<()> {
        let mut files = sorted_entries(&self.tree.root.join("etc/drbd.d"))?;
        files.push(self.tree.root.join("etc/drbd.conf"));
        for from in files.iter().filter(|f| f.is_file()) {
            let Some(name) = self.inside(from) else {
                continue;
            };
            let bytes = bounded_read::read(from, Limit::CONFIG).map_err(|e| Error::io(from, e))?;
            self.write(from, &name, &bytes)?;
        }
        Ok(())
    }

    fn drbd(&mut self) -> Result<()> {
        let config = match &self.tree.drbd {
            Some(Ok(config)) => config,
            // The file cannot be parsed, so it stays unchanged.
            Some(Err(_)) => return self.copy_drbd_unchanged(),
            None => return Ok(()),
        };
        let found = config.findings_for(self.reader);
        let codes: BTreeSet<&str> = found.iter().map(|w| w.code).collect();
        for path in config.files() {
            let Some(name) = self.inside(path) else {
                continue;
            };
            let mut document = Document::open(path)?;
            let mut what = sections(&mut document, &codes, self.reader)?;
            what.extend(devices(&mut document, config)?);
            let to = self.place(&name)?;
            document.save(&to)?;
            self.note(&name, what);
        }
        Ok(())
    }
}

/// Corrects `common` and the resources of one file.
fn sections(
    file: &mut Document,
    codes: &BTreeSet<&str>,
    reader: Drbdadm,
) -> drbd_conf::Result<Vec<String>> {
    let mut done = file.modernize()?;
    done.extend(file.fit(reader)?);
    let blocks = file.heads(&[]).into_iter();
    let blocks = blocks.filter(|b| b == "common" || b.starts_with("resource "));
    for block in blocks {
        let block = block.as_str();
        let mut set = |file: &mut Document, place: &[&str], name: &str, value: &str| {
            file.set(place, name, value)?;
            done.push(format!("{}: {name} {value}", place.join(" ")));
            Ok::<_, drbd_conf::Error>(())
        };
        for place in [&[block][..], &[block, "net"]] {
            if file
                .get(place, "protocol")
                .is_some_and(|p| !p.eq_ignore_ascii_case("C"))
            {
                set(file, place, "protocol", "C")?;
            }
        }
        let net = [block, "net"];
        for (name, harmless) in [
            ("after-sb-0pri", &["disconnect", "discard-zero-changes"][..]),
            ("after-sb-1pri", &["disconnect", "consensus"]),
            ("after-sb-2pri", &["disconnect"]),
        ] {
            if file
                .get(&net, name)
                .is_some_and(|v| !harmless.contains(&v.as_str()))
            {
                set(file, &net, name, "disconnect")?;
            }
        }
        if codes.contains("two-primaries")
            && file
                .get(&net, "allow-two-primaries")
                .is_some_and(|v| v != "no")
        {
            set(file, &net, "allow-two-primaries", "no")?;
        }
        let secret = file.get(&net, "shared-secret").is_some();
        if codes.contains("no-peer-authentication") && secret {
            set(file, &net, "cram-hmac-alg", "sha256")?;
        }
        let disk = [block, "disk"];
        for place in disks(file, &[block]) {
            let place: Vec<&str> = place.iter().map(String::as_str).collect();
            for name in ["disk-flushes", "disk-drain", "md-flushes", "al-updates"] {
                if file.get(&place, name).is_some_and(|v| v == "no") {
                    set(file, &place, name, "yes")?;
                }
            }
            if file.get(&place, "disk-barrier").is_some_and(|v| v != "no") {
                set(file, &place, "disk-barrier", "no")?;
            }
        }
        let place = match reader {
            Drbdadm::V84 => &disk,
            _ => &net,
        };
        if block.starts_with("resource ") && codes.contains("no-fencing") {
            set(file, place, "fencing", "resource-and-stonith")?;
        }
        if block.starts_with("resource ")
            && (codes.contains("no-fencing") || codes.contains("no-fence-handler"))
        {
            // With the event as its argument, which drbdadm does not add.
            set(file, &[block, "handlers"], "fence-peer", FENCE_HANDLER)?;
        }
        let startup = [block, "startup"];
        let order = ["wfc-timeout", "degr-wfc-timeout", "outdated-wfc-timeout"];
        let waits = order.map(|name| file.get(&startup, name).and_then(|v| v.parse::<u64>().ok()));
        let mut most = waits[0];
        for (name, wait) in order.iter().zip(waits).skip(1) {
            // 0 has no end.
            let longer = |wait: u64, most: u64| most != 0 && (wait == 0 || wait > most);
            match (wait, most) {
                (Some(wait), Some(limit)) if longer(wait, limit) => {
                    set(file, &startup, name, &limit.to_string())?;
                }
                (Some(wait), _) => most = Some(wait),
                _ => {}
            }
        }
        if file.remove(&startup, "become-primary-on")? {
            done.push(format!("{block} startup: become-primary-on removed"));
        }
    }
    Ok(done)
}

/// The disk settings of a block and of its hosts and volumes.
fn disks(file: &Document, block: &[&str]) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for head in file.heads(block) {
        let place = || block.iter().copied().chain([head.as_str()]);
        if head == "disk" {
            all.push(place().map(str::to_owned).collect());
        } else if head.starts_with("on ") || head.starts_with("volume ") {
            all.extend(disks(file, &place().collect::<Vec<_>>()));
        }
    }
    all
}

/// Gives every volume the minor of the first host, unless another volume has that minor.
fn devices(file: &mut Document, config: &Config) -> drbd_conf::Result<Vec<String>> {
    let mut done = Vec::new();
    for r in &config.resources {
        let Some((first, others)) = r.hosts.split_first() else {
            continue;
        };
        for host in others {
            for v in &host.volumes {
                let on_first = first.volumes.iter().find(|o| o.number == v.number);
                let Some(minor) = on_first
                    .and_then(|o| o.minor)
                    .filter(|m| v.minor != Some(*m))
                else {
                    continue;
                };
                let taken = host
                    .names()
                    .iter()
                    .any(|node| in_use(config, r, node, minor));
                let Some(block) = block_of(file, r, host).filter(|_| !taken) else {
                    continue;
                };
                let resource = format!("resource {}", r.name);
                let volume = format!("volume {}", v.number);
                let mut place = vec![resource.as_str(), block.as_str()];
                if file.heads(&place).contains(&volume) {
                    place.push(&volume);
                }
                let device = format!("/dev/drbd{minor}");
                file.set(&place, "device", &device)?;
                done.push(format!("{}: device {device}", place.join(" ")));
            }
        }
    }
    Ok(done)
}

/// Whether a node uses this minor for another volume.
fn in_use(config: &Config, but: &Resource, node: &str, minor: u32) -> bool {
    let others = config.resources.iter().filter(|r| r.name != but.name);
    others.into_iter().any(|r| {
        let view = r.for_node(node);
        view.is_ok_and(|v| v.volumes.iter().any(|v| v.minor == minor))
    })
}

/// The block of a host as a path of words, if it is in this file.
fn block_of(file: &Document, r: &Resource, host: &drbd_conf::Host) -> Option<String> {
    let HostName::On(names) = &host.name else {
        return None;
    };
    let wanted = format!("on {}", names.join(" "));
    let heads = file.heads(&[&format!("resource {}", r.name)]);
    heads.contains(&wanted).then_some(wanted)
}

/// Bridges that containers need and that other nodes have, but not this one; with their port there.
fn bridges(trees: &BTreeMap<String, Tree>, of: &Tree) -> Vec<(String, String)> {
    let wanted = trees.values().flat_map(lxc_checks::bridges);
    let wanted: BTreeSet<_> = wanted.map(|(name, _)| name).collect();
    let port = |bridge: &String| {
        let mut networks = trees.values().filter_map(|tree| tree.network.as_ref());
        networks.find_map(|network| network.port(bridge))
    };
    let has = |bridge: &String| {
        let network = of.network.as_ref();
        network.is_some_and(|network| network.has(bridge))
    };
    let missing = wanted.into_iter().filter(|bridge| !has(bridge));
    missing
        .filter_map(|bridge| port(&bridge).map(|port| (bridge, port)))
        .collect()
}

/// If an interface is the bridge's port on the other nodes, its address is moved to the bridge.
fn interfaces(text: &str, bridges: &[(String, String)]) -> (String, Vec<String>) {
    let (mut text, mut what) = (text.to_owned(), Vec::new());
    for (bridge, port) in bridges {
        if !text.lines().any(|l| is_stanza(l.trim(), port)) {
            continue;
        }
        let mut lines = Vec::new();
        for line in text.split('\n') {
            let mut words: Vec<&str> = line.split_whitespace().collect();
            if is_stanza(line.trim(), port) {
                words[1] = bridge;
                lines.push(words.join(" "));
                lines.push(format!("\tbridge_ports {port}"));
            } else if matches!(words.first(), Some(&("auto" | "allow-hotplug"))) {
                let here = words.iter_mut().skip(1).filter(|w| *w == port);
                here.for_each(|w| *w = bridge);
                lines.push(words.join(" "));
            } else {
                lines.push(line.to_owned());
            }
        }
        text = lines.join("\n");
        what.push(format!(
            "added {port} to {bridge} and moved its address there"
        ));
    }
    (text, what)
}

fn fstab(line: &str) -> Option<(String, String)> {
    let mut words = line.split_whitespace();
    let device = words.next().filter(|d| d.starts_with("/dev/drbd"))?;
    let automatic = words
        .nth(2)
        .is_none_or(|o| !o.split(',').any(|o| o == "noauto"));
    automatic.then(|| {
        (
            format!("# {line}"),
            format!("{device} is no longer mounted at boot"),
        )
    })
}

fn modprobe(line: &str) -> Option<(String, String)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let drbd = matches!(words[..], ["options", "drbd", ..]);
    let off = ["disabled", "/bin/true", "/usr/bin/true"];
    let is_off = |w: &str| {
        w.strip_prefix("usermode_helper=")
            .is_some_and(|h| off.contains(&h))
    };
    if !drbd || !words.iter().any(|w| is_off(w)) {
        return None;
    }
    let left: Vec<&str> = words.into_iter().filter(|w| !is_off(w)).collect();
    let line = match left.len() {
        2 => format!("# {line}"),
        _ => left.join(" "),
    };
    Some((line, "handlers enabled".into()))
}
