//! The configurations of containers: what liblxc reads from them, their errors, and corrections.
//!
//! Valid keys and values are determined by liblxc itself, through `lxc-rs`; there is no table here.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use lxc_rs::{ConfigFile, Expanded, Judge, Problem, Rootfs};

use crate::tree::{Tree, sorted};
use crate::{Finding, Place, Severity};

/// The directory of liblxc's package with the files that nearly every container includes. A tree
/// does not contain it.
const OF_THE_PACKAGE: &str = "usr/share/lxc/config";

/// A configuration of liblxc.
pub(crate) struct LxcFile {
    pub(crate) file: PathBuf,
    pub(crate) config: ConfigFile,
    pub(crate) kind: Kind,
}

/// What a configuration is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// New containers.
    Default,
    /// The container with the name of its directory.
    Container(String),
    /// Other files that include it.
    Included,
}

impl LxcFile {
    fn read(file: PathBuf, kind: Kind) -> Result<Option<LxcFile>, String> {
        match fs::read(&file) {
            Ok(bytes) => Ok(Some(LxcFile {
                config: ConfigFile::parse(&bytes),
                file,
                kind,
            })),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(format!("{}: {e}", file.display())),
        }
    }

    /// Whether any line has a key of liblxc, valid or not.
    fn says_something(&self) -> bool {
        let mut lines = (1..).map_while(|number| self.config.line(number));
        lines.any(|line| line.trim_start().starts_with("lxc."))
    }

    /// The position of `what` in a line.
    pub(crate) fn place(&self, line: usize, what: &str) -> Place {
        place(&self.file, &self.config, line, what)
    }

    /// The files in the tree that liblxc reads together with this one: included files, and files
    /// that include this one.
    fn others<'a>(&self, tree: &'a Tree) -> Vec<&'a ConfigFile> {
        let includes = self.config.included_files(&tree.root);
        let others = tree.lxc.iter().filter(|other| {
            let includes_it = || other.config.included_files(&tree.root).contains(&self.file);
            other.file != self.file && (includes.contains(&other.file) || includes_it())
        });
        others.map(|other| &other.config).collect()
    }

    /// The corrected file, and a list of the changes.
    pub(crate) fn corrected(&self, tree: &Tree) -> (ConfigFile, Vec<String>) {
        let mut config = self.config.clone();
        let changes = config.modernize(&self.others(tree));
        let mut what: Vec<_> = changes.iter().map(ToString::to_string).collect();
        if config.get("lxc.start.auto").is_some_and(starts) {
            config.set("lxc.start.auto", "0");
            what.push("the container is not started at boot".into());
        }
        (config, what)
    }

    /// Its items and those of included files, with their current names, if known.
    fn items(&self, root: &Path) -> Vec<Expanded> {
        let mut items = self.config.expanded(root);
        items.retain(|item| item.key != "lxc.include");
        let mut flat = ConfigFile::default();
        for item in &items {
            // In quotes, because liblxc removes one pair.
            let mut value = OsString::from("\"");
            value.push(&item.value);
            value.push("\"");
            flat.append(&item.key, value);
        }
        flat.modernize(&[]);
        let now = flat
            .items()
            .map(|item| (item.line, item.key.to_owned()))
            .collect::<Vec<_>>();
        for (line, key) in now {
            if let Some(item) = items.get_mut(line - 1) {
                item.key = key;
            }
        }
        items
    }

    /// The position of an item of [`LxcFile::items`].
    fn place_of(&self, item: &Expanded, what: &str) -> Place {
        self.place_in(item.file.as_deref(), item.line, what)
    }

    /// A position in this file or in an included one.
    fn place_in(&self, included: Option<&Path>, line: usize, what: &str) -> Place {
        let Some(file) = included else {
            return self.place(line, what);
        };
        let config = ConfigFile::read(file).unwrap_or_default();
        place(file, &config, line, what)
    }
}

fn place(file: &Path, config: &ConfigFile, line: usize, what: &str) -> Place {
    let text = config.line(line).unwrap_or_default();
    let before = text.find(what).map_or(text.as_str(), |at| &text[..at]);
    Place {
        file: file.display().to_string(),
        line,
        column: 1 + before.chars().count(),
        text: text.clone(),
    }
}

/// Whether a value of `lxc.start.auto` starts a container at boot.
fn starts(value: &OsStr) -> bool {
    let number = value.to_str().and_then(|value| value.parse::<u32>().ok());
    number.is_some_and(|number| number > 0)
}

/// All files of liblxc in a tree: `etc/lxc/default.conf`, every container's `config` in the usual
/// directories, in that of `etc/lxc/lxc.conf` and in `lxcpaths`, and all included files.
pub(crate) fn read(
    root: &Path,
    lxcpaths: &BTreeSet<PathBuf>,
) -> Result<(Vec<LxcFile>, Vec<Link>), String> {
    let mut files = Vec::new();
    files.extend(LxcFile::read(
        root.join("etc/lxc/default.conf"),
        Kind::Default,
    )?);
    let below = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    let mut dirs = vec![root.join("var/lib/lxc"), root.join("srv")];
    let system = ConfigFile::read(root.join("etc/lxc/lxc.conf")).unwrap_or_default();
    dirs.extend(system.get("lxc.lxcpath").map(|path| below(Path::new(path))));
    dirs.extend(lxcpaths.iter().map(|path| below(path)));
    let mut seen = BTreeSet::new();
    let mut links = Vec::new();
    for (at, dir) in dirs.iter().enumerate() {
        // `srv` itself is not an lxcpath.
        containers(dir, at != 1, 0, &mut seen, &mut files)?;
        if at != 1 {
            links.extend(linked(root, dir)?);
        }
    }
    for link in &links {
        if let Some(file) = &link.config
            && seen.insert(file.clone())
        {
            let kind = Kind::Container(link.name());
            files.extend(LxcFile::read(file.clone(), kind)?);
        }
    }
    for at in 0..files.len() {
        for included in files[at].config.included_files(root) {
            if seen.insert(included.clone()) {
                files.extend(LxcFile::read(included, Kind::Included)?);
            }
        }
    }
    Ok((files, links))
}

/// A container's directory that is a symbolic link in its lxcpath.
pub(crate) struct Link {
    pub(crate) link: PathBuf,
    pub(crate) target: PathBuf,
    /// The configuration that it refers to, if the tree contains it.
    config: Option<PathBuf>,
}

impl Link {
    fn name(&self) -> String {
        let name = self.link.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }
}

/// The links in an lxcpath. Their targets are below `root`, as on the node.
fn linked(root: &Path, lxcpath: &Path) -> Result<Vec<Link>, String> {
    let mut links = Vec::new();
    for link in sorted(lxcpath)? {
        let hidden = link
            .file_name()
            .is_some_and(|name| name.as_bytes().starts_with(b"."));
        let Ok(target) = fs::read_link(&link) else {
            continue;
        };
        if hidden {
            continue;
        }
        let place = match target.strip_prefix("/") {
            Ok(inside) => root.join(inside),
            Err(_) => lxcpath.join(&target),
        };
        let inside = || {
            let root_itself = root.canonicalize().ok()?;
            let config = place.join("config").canonicalize().ok()?;
            Some(root.join(config.strip_prefix(root_itself).ok()?))
        };
        let config = inside().filter(|file| file.is_file());
        links.push(Link {
            link,
            target,
            config,
        });
    }
    Ok(links)
}

/// Collects `NAME/config`, at most four levels deep: deeper files belong to a container's root file
/// system.
fn containers(
    dir: &Path,
    lxcpath: bool,
    depth: u32,
    seen: &mut BTreeSet<PathBuf>,
    out: &mut Vec<LxcFile>,
) -> Result<(), String> {
    for path in sorted(dir)? {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if path.is_dir() && !path.is_symlink() {
            // liblxc ignores names that begin with a dot, and keeps snapshots in `NAME/snaps`; old
            // versions kept them beside the lxcpath.
            let old = name.strip_suffix("snaps").filter(|name| !name.is_empty());
            let of_snapshots = (name == "snaps" && dir.join("config").is_file())
                || old.is_some_and(|lxcpath| dir.join(lxcpath).is_dir());
            if depth < 4 && name != "rootfs" && !name.starts_with('.') && !of_snapshots {
                containers(&path, lxcpath, depth + 1, seen, out)?;
            }
        } else if name == "config" && depth > 0 && seen.insert(path.clone()) {
            let container = dir
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let Some(file) = LxcFile::read(path, Kind::Container(container))? else {
                continue;
            };
            // Many programs have a file of this name.
            let is_one =
                file.says_something() || dir.join("rootfs").is_dir() || (lxcpath && depth == 1);
            out.extend(is_one.then_some(file));
        }
    }
    Ok(())
}

/// Errors in the configurations of all nodes, except for bridges.
pub(crate) fn findings(trees: &BTreeMap<String, Tree>) -> Vec<Finding> {
    let judge = Judge::of_this_machine();
    let mut found = Vec::new();
    for tree in trees.values() {
        let mut of_tree = Findings {
            tree,
            found: &mut found,
        };
        let judge = judge.clone().below(&tree.root);
        if !judge.judges_values() && !tree.lxc.is_empty() {
            of_tree.add(
                "no-liblxc",
                Severity::Warning,
                format!(
                    "liblxc is not on this machine: keys are judged by the table of liblxc {}, and values are not judged",
                    judge.version()
                ),
                Vec::new(),
                "install liblxc1 here, or run doctor on a node",
            );
        }
        for link in tree.links.iter().filter(|link| link.config.is_none()) {
            let message = format!(
                "{} is a link to {}, which this tree does not hold: if it is a container, its configuration is not looked at",
                link.name(),
                link.target.display()
            );
            let at = Place {
                file: link.link.display().to_string(),
                line: 1,
                column: 1,
                text: String::new(),
            };
            let remedy = "put the container's configuration into the tree";
            of_tree.add("lxc-link", Severity::Warning, message, vec![at], remedy);
        }
        for file in tree.lxc.iter().filter(|file| file.kind != Kind::Included) {
            of_tree.refused(file, &judge);
            of_tree.passed_over(file);
            of_tree.effective(file);
        }
    }
    found
}

struct Findings<'a> {
    tree: &'a Tree,
    found: &'a mut Vec<Finding>,
}

impl Findings<'_> {
    fn add(
        &mut self,
        code: &str,
        severity: Severity,
        message: String,
        evidence: Vec<Place>,
        remedy: impl Into<String>,
    ) {
        self.found.push(Finding {
            code: code.into(),
            severity,
            node: Some(self.tree.name.clone()),
            message,
            evidence,
            remedy: remedy.into(),
        });
    }

    /// Lines because of which liblxc does not load the container.
    fn refused(&mut self, file: &LxcFile, judge: &Judge) {
        for finding in file.config.check_by(judge) {
            let at = vec![file.place_in(finding.file.as_deref(), finding.line, &finding.key)];
            let key = &finding.key;
            let refuses = format!("liblxc does not take \"{key}\" and does not load the container");
            let (code, message, remedy) = match &finding.problem {
                Problem::Renamed { now, .. } => ("bad-lxc-key", refuses, format!("write {now}")),
                Problem::Misspelt { meant, .. } => {
                    ("bad-lxc-key", refuses, format!("write {meant}"))
                }
                Problem::Unnumbered => (
                    "bad-lxc-key",
                    refuses,
                    "write lxc.net.0 for the first network, lxc.net.1 for the second".into(),
                ),
                Problem::Removed => ("bad-lxc-key", refuses, "take the line out".into()),
                Problem::Value { value, .. } => {
                    let remedy = match value.split_once(" #") {
                        Some(_) => "put the remark on a line of its own",
                        None => "see lxc.container.conf(5)",
                    };
                    let message = format!(
                        "liblxc does not take {value:?} for {key} and does not load the container"
                    );
                    ("bad-lxc-value", message, remedy.into())
                }
                Problem::NotAnItem => (
                    "bad-lxc-line",
                    format!("\"{key}\" has no `=`, and liblxc does not load the container"),
                    "write KEY = VALUE".into(),
                ),
                Problem::IncludeMissing { path, why, .. } => {
                    if path.starts_with(self.tree.root.join(OF_THE_PACKAGE)) {
                        continue;
                    }
                    let inside = path.strip_prefix(&self.tree.root).unwrap_or(path);
                    let message = format!(
                        "/{} is included and not in this tree ({why}): its settings are not known, and without it liblxc does not load the container",
                        inside.display()
                    );
                    let remedy = "put the file into the tree, or take the include out";
                    self.add(
                        "lxc-include-missing",
                        Severity::Warning,
                        message,
                        at,
                        remedy,
                    );
                    continue;
                }
                Problem::IncludeLoop { path, .. } => (
                    "lxc-include-loop",
                    format!(
                        "{} includes itself, and liblxc does not come to an end",
                        path.display()
                    ),
                    "take one of the includes out".into(),
                ),
                _ => ("bad-lxc-key", refuses, "see lxc.container.conf(5)".into()),
            };
            self.add(code, Severity::Error, message, at, remedy);
        }
    }

    /// Lines that liblxc ignores.
    fn passed_over(&mut self, file: &LxcFile) {
        if let Kind::Container(name) = &file.kind
            && !file.says_something()
        {
            let message = format!(
                "the configuration of container {name} has no setting; liblxc takes it for a container without a root file system"
            );
            let at = vec![file.place(1, "")];
            let remedy = "put the configuration back, or remove the directory";
            self.add("no-lxc-key", Severity::Warning, message, at, remedy);
            return;
        }
        for (line, text) in file.config.passed_over() {
            let message = "liblxc passes over this line".to_owned();
            let at = vec![file.place(line, &text)];
            let remedy = "keys begin with \"lxc.\", comments with #";
            self.add("lxc-line-ignored", Severity::Warning, message, at, remedy);
        }
    }

    /// The resulting settings, including those of included files.
    fn effective(&mut self, file: &LxcFile) {
        let items = file.items(&self.tree.root);
        let last = |key: &str| items.iter().rfind(|item| item.key == key);
        if let Some(auto) = last("lxc.start.auto")
            && starts(&auto.value)
        {
            self.add(
                "autostart",
                Severity::Warning,
                "lxc-autostart would start the container regardless of the placement's order"
                    .to_owned(),
                vec![file.place_of(auto, "lxc.start.auto")],
                "lxc.start.auto = 0: failover starts it once the store is mounted",
            );
        }
        if let Some(path) = last("lxc.rootfs.path")
            && path.value.is_empty()
        {
            self.add(
                "no-rootfs",
                Severity::Error,
                "lxc.rootfs.path is empty: liblxc would run the container's init on the root file system of the node".to_owned(),
                vec![file.place_of(path, "lxc.rootfs.path")],
                "name the root file system: lxc.rootfs.path = btrfs:PATH",
            );
        }
        let rootfs = Rootfs::of_items(&items);
        if let (Some(options), Some(rootfs)) = (last("lxc.rootfs.options"), rootfs)
            && rootfs.ignores_options()
            && !options.value.is_empty()
        {
            self.add(
                "rootfs-options-ignored",
                Severity::Warning,
                format!(
                    "liblxc ignores lxc.rootfs.options for the driver btrfs: {:?} has no effect",
                    options.value.to_string_lossy()
                ),
                vec![file.place_of(options, "lxc.rootfs.options")],
                "give the options to the mount of the store, and take the line out",
            );
        }
    }
}

/// The bridges that the containers of a node are connected to, with the position of the setting.
///
/// Only a network of type veth is connected to a bridge: the link of macvlan, ipvlan, vlan and phys
/// is an interface of the node.
pub(crate) fn bridges(tree: &Tree) -> BTreeMap<String, Place> {
    let mut wanted = BTreeMap::new();
    for file in tree.lxc.iter().filter(|file| file.kind != Kind::Included) {
        let items = file.items(&tree.root);
        let mut networks: BTreeMap<&str, BTreeMap<&str, &Expanded>> = BTreeMap::new();
        for item in &items {
            let Some(rest) = item.key.strip_prefix("lxc.net") else {
                continue;
            };
            match rest
                .strip_prefix('.')
                .map(|rest| rest.split_once('.').unwrap_or((rest, "")))
            {
                // An empty value clears the list, or one network.
                None if rest.is_empty() => networks.clear(),
                Some((number, "")) => drop(networks.remove(number)),
                Some((number, part)) => {
                    networks.entry(number).or_default().insert(part, item);
                }
                None => {}
            }
        }
        for network in networks.values() {
            let value = |part: &str| network.get(part).and_then(|item| item.value.to_str());
            // If the type is missing or unreadable, a bridge is most likely.
            let veth = ["", "veth"].contains(&value("type").unwrap_or_default());
            let routed = value("veth.mode") == Some("router");
            if let Some(item) = network.get("link")
                && let Some(link) = item.value.to_str()
                && veth
                && !routed
                && !link.is_empty()
                // The distribution's template for new containers.
                && (file.kind != Kind::Default || link != "lxcbr0")
            {
                let at = || file.place_of(item, link);
                wanted.entry(link.to_owned()).or_insert_with(at);
            }
        }
    }
    wanted
}
