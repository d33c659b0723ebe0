//! Checks LXC configurations. liblxc itself decides which keys and values are valid.

use std::collections::BTreeMap;

use lxc_rs::{ConfigChecker, Expanded, Problem, Rootfs};

use super::lxc::{Kind, LxcFile, starts};
use super::report::{Finding, Position, Severity};
use super::tree::Tree;

/// The directory of liblxc's package with the files that nearly every container includes. A tree
/// does not contain it.
pub(super) const PACKAGED_INCLUDES: &str = "usr/share/lxc/config";

/// How many lines one finding quotes.
const MAX_POSITIONS: usize = 20;

/// Errors in the configurations of all nodes, except for bridges.
pub(super) fn findings(trees: &BTreeMap<String, Tree>) -> Vec<Finding> {
    let judge = ConfigChecker::of_this_machine();
    let mut found = Vec::new();
    for tree in trees.values() {
        let mut of_tree = Findings {
            tree,
            found: &mut found,
        };
        let judge = judge.clone().below(&tree.root);
        if !judge.checks_values() && !tree.lxc.is_empty() {
            of_tree.add(
                "no-liblxc",
                Severity::Warning,
                format!(
                    "liblxc is not installed: keys are checked against the list of liblxc {}, and values are not checked",
                    judge.version()
                ),
                Vec::new(),
                "install liblxc1 here, or run doctor on a node",
            );
        }
        for link in tree.links.iter().filter(|link| link.config.is_none()) {
            let message = format!(
                "{} is a link to {}, which is missing from this tree: if it is a container, its configuration is not checked",
                link.name(),
                link.target.display()
            );
            let at = Position {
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

/// The remedy if an invisible character makes liblxc ignore a line.
fn encoding_remedy(line: &str) -> Option<&'static str> {
    match line.chars().next()? {
        '\u{feff}' => Some("save the file without a byte order mark"),
        char::REPLACEMENT_CHARACTER => Some("the file has another encoding; save it as UTF-8"),
        '\u{a0}' => Some("replace the non-breaking space with a plain one"),
        _ => None,
    }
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
        evidence: Vec<Position>,
        remedy: impl Into<String>,
    ) {
        self.found.push(Finding {
            code: code.into(),
            severity,
            node: Some(self.tree.name.clone()),
            message: bounded_read::excerpt(&message).into_owned(),
            evidence,
            remedy: bounded_read::excerpt(&remedy.into()).into_owned(),
        });
    }

    /// Lines because of which liblxc cannot load the container.
    fn refused(&mut self, file: &LxcFile, judge: &ConfigChecker) {
        for finding in file.config.check_by(judge) {
            let at = vec![file.place_in(finding.file.as_deref(), finding.line, &finding.key)];
            let key = &finding.key;
            let refuses = format!("liblxc rejects \"{key}\" and cannot load the container");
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
                Problem::Removed => ("bad-lxc-key", refuses, "remove the line".into()),
                Problem::Value { value, .. } => {
                    let remedy = match value.split_once(" #") {
                        Some(_) => "put the comment on a line of its own",
                        None => "see lxc.container.conf(5)",
                    };
                    let message =
                        format!("liblxc rejects {value:?} for {key} and cannot load the container");
                    ("bad-lxc-value", message, remedy.into())
                }
                Problem::NotAnItem => (
                    "bad-lxc-line",
                    format!("\"{key}\" has no `=`, and liblxc cannot load the container"),
                    "write KEY = VALUE".into(),
                ),
                Problem::IncludeMissing { path, why, .. } => {
                    if path.starts_with(self.tree.root.join(PACKAGED_INCLUDES)) {
                        continue;
                    }
                    let inside = path.strip_prefix(&self.tree.root).unwrap_or(path);
                    let message = format!(
                        "/{} is included and not in this tree ({why}): its settings are not known, and without it liblxc cannot load the container",
                        inside.display()
                    );
                    let remedy = "put the file into the tree, or remove the include";
                    self.add(
                        "lxc-include-missing",
                        Severity::Warning,
                        message,
                        at,
                        remedy,
                    );
                    continue;
                }
                Problem::IncludeLimit => (
                    "lxc-include-loop",
                    format!("{key} {}", finding.problem),
                    "use fewer includes".into(),
                ),
                Problem::IncludeLoop { path, .. } => (
                    "lxc-include-loop",
                    format!(
                        "{} includes itself, so liblxc recurses endlessly",
                        path.display()
                    ),
                    "remove one of the includes".into(),
                ),
                _ => ("bad-lxc-key", refuses, "see lxc.container.conf(5)".into()),
            };
            self.add(code, Severity::Error, message, at, remedy);
        }
    }

    /// Lines that liblxc ignores.
    fn passed_over(&mut self, file: &LxcFile) {
        if let Kind::Container(name) = &file.kind
            && !file.has_lxc_key()
        {
            let message = format!(
                "the configuration of container {name} has no setting; liblxc treats it as a container without a root file system"
            );
            let at = vec![file.place(1, "")];
            let remedy = encoding_remedy(&at[0].text)
                .unwrap_or("restore the configuration, or remove the directory");
            self.add("no-lxc-key", Severity::Warning, message, at, remedy);
            return;
        }
        for (line, text) in file.config.passed_over() {
            let message = "liblxc ignores this line".to_owned();
            let at = vec![file.place(line, &text)];
            let remedy =
                encoding_remedy(&text).unwrap_or("keys begin with \"lxc.\", comments with #");
            self.add("lxc-line-ignored", Severity::Warning, message, at, remedy);
        }
    }

    /// Keys that liblxc 7 has removed, except in files that its package replaces.
    fn cgroup_v1(&mut self, file: &LxcFile, items: &[Expanded]) {
        let packaged = self.tree.root.join(PACKAGED_INCLUDES);
        let removed = |item: &&Expanded| {
            let controller = item
                .key
                .strip_prefix("lxc.cgroup.")
                .and_then(|rest| rest.split('.').next());
            controller.is_some_and(|name| !["dir", "relative"].contains(&name))
                && item
                    .file
                    .as_ref()
                    .is_none_or(|path| !path.starts_with(&packaged))
        };
        let at: Vec<_> = items
            .iter()
            .filter(removed)
            .take(MAX_POSITIONS)
            .map(|item| file.place_of(item, &item.key))
            .collect();
        if !at.is_empty() {
            let message = "liblxc 7 cannot load a container with cgroup v1 keys".to_owned();
            let remedy = "use lxc.cgroup2.* instead, before you upgrade any node";
            self.add("lxc-cgroup-v1", Severity::Warning, message, at, remedy);
        }
    }

    /// The resulting settings, including those of included files.
    fn effective(&mut self, file: &LxcFile) {
        let items = file.items(&self.tree.root);
        self.cgroup_v1(file, &items);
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
                "set the root file system: lxc.rootfs.path = btrfs:PATH",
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
                "add them to the store's mount options, and remove the line",
            );
        }
    }
}

/// The bridges that the containers of a node are connected to, with the position of the setting.
///
/// Only a network of type veth is connected to a bridge: the link of macvlan, ipvlan, vlan and phys
/// is an interface of the node.
pub(super) fn bridges(tree: &Tree) -> BTreeMap<String, Position> {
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
