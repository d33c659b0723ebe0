//! Plans the part of a change that concerns the [named files](crate::model::named).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ha_failover::{Code, Finding};

use super::{Change, NodeChange};
use crate::action::Action;
use crate::model::named::{BACKUP_DIR, Contents, NOTIFY, NamedFile, Version, digest, is_template};
use crate::plan::Plan;
use crate::planners::survey::NodeSurvey;
use crate::protocol::call;

impl NodeChange<'_> {
    /// Whether it has a use for the file. A tiebreaker needs no secrets, and a package brings its own directory.
    fn takes(&self, path: &Path) -> bool {
        let (node, inventory) = (self.node, &self.node.inventory);
        self.new.resources().iter().any(|r| r.has_data(&node.name))
            && (path != Path::new(NOTIFY) || inventory.has_statusd)
            && (!path.starts_with(BACKUP_DIR) || inventory.has_backup)
    }

    /// The file as it will be.
    pub(crate) fn file(&self, path: impl AsRef<Path>) -> Option<&NamedFile> {
        let path = path.as_ref();
        self.written
            .get(path)
            .map_or_else(|| self.node.named.get(path), Option::as_ref)
    }

    pub(crate) fn write(&mut self, path: impl Into<PathBuf>, file: Option<NamedFile>) {
        let path = path.into();
        if self.takes(&path) && self.file(&path) != file.as_ref() {
            self.written.insert(path, file);
        }
    }
}

/// Why a node keeps its version of a file that differs from the source's, if it does.
fn reason_to_keep(
    path: &Path,
    source: &NodeSurvey,
    node: &NodeSurvey,
) -> Option<(&'static str, String)> {
    let [ours, theirs] =
        [source, node].map(|it| (digest(it.named.get(path)), it.named.common.get(path)));
    let name = &node.name;
    let is_unused = |file: &NamedFile| is_template(path, &file.content);
    let apply_there = format!(
        "`failover apply --from {name}` distributes that version; to discard it, delete it there"
    );
    match theirs {
        (now, Some(common)) if now == common.digest => {
            let is_edited = ours.1.is_none_or(|own| own.digest != ours.0);
            let serial = ours.1.map_or(0, |own| own.serial) + u64::from(is_edited);
            (serial <= common.serial).then_some(("is newer there", apply_there))
        }
        (None, _) => None,
        (_, Some(_)) => Some(("was edited there", apply_there)),
        (_, None) if node.named.get(path).is_some_and(is_unused) => None,
        (_, None) => Some((
            "differs there, and is taken as that node's own",
            "to replace it, delete it there and run `failover apply` again; to keep it without this warning, make it a symbolic link".into(),
        )),
    }
}

impl Change<'_> {
    /// Writes a file on all nodes that have a use for it, or removes it.
    pub(crate) fn write(&mut self, path: impl AsRef<Path>, file: Option<NamedFile>) {
        self.nodes
            .iter_mut()
            .for_each(|node| node.write(path.as_ref(), file.clone()));
    }

    /// Gives the other nodes the source's files, but overwrites only a copy of an earlier version. It removes none: the
    /// source gets a file back that it has lost.
    pub(crate) fn distribute(&mut self, plan: &mut Plan<'_>, source: &NodeSurvey) {
        let is_link =
            |node: &NodeSurvey, path: &Path| node.named.get(path).is_some_and(|file| file.is_link);
        let own = self.nodes.iter().filter(|n| n.node.name == source.name);
        let paths = own.flat_map(|n| {
            let all = source.named.contents.iter();
            all.filter(|(path, _)| n.takes(path) && !is_link(source, path))
        });
        for (path, file) in Vec::from_iter(paths) {
            let Some(file) = file else {
                self.give_back(path, source);
                continue;
            };
            for change in self
                .nodes
                .iter_mut()
                .filter(|n| n.takes(path) && !is_link(n.node, path))
            {
                if digest(change.node.named.get(path)) == digest(Some(file)) {
                    continue;
                }
                match reason_to_keep(path, source, change.node) {
                    None => change.write(path, Some(file.clone())),
                    Some((reason, remedy)) => plan.finding(Finding::warning(
                        Code::FileDiffers,
                        &change.node.name,
                        format!("{} {reason}, so it is kept", path.display()),
                        remedy,
                    )),
                }
            }
        }
    }

    /// Gives a node a file that it lacks, if another has the newest common version.
    fn give_back(&mut self, path: &Path, node: &NodeSurvey) {
        let all = || self.nodes.iter().map(|n| &n.node.named);
        let newest = all()
            .filter_map(|named| named.common.get(path))
            .max_by_key(|version| version.serial);
        let is_newest = |file: &&NamedFile| {
            !file.is_link && newest.is_some_and(|it| it.digest == digest(Some(file)))
        };
        let file = all()
            .filter_map(|named| named.get(path))
            .find(is_newest)
            .cloned();
        for change in self.nodes.iter_mut().filter(|n| n.node.name == node.name) {
            change.write(path, file.clone());
        }
    }

    /// Gives a reinstalled node the local files that it lacks.
    pub(crate) fn supply(&mut self, node: &str) {
        let files = &self.survey.local().named.contents;
        for change in self.nodes.iter_mut().filter(|n| n.node.name == node) {
            for (path, file) in files {
                let own = change.file(path);
                let lacks = own.is_none_or(|own| !own.is_link && is_template(path, &own.content));
                if lacks && file.as_ref().is_some_and(|file| !file.is_link) {
                    change.write(path, file.clone());
                }
            }
        }
    }

    pub(super) fn writes_files(&self) -> bool {
        self.nodes.iter().any(|node| !node.written.is_empty())
    }

    pub(super) fn add_file_steps(&self, plan: &mut Plan<'_>) {
        for NodeChange { node, written, .. } in self.nodes.iter().filter(|n| !n.written.is_empty())
        {
            for (path, file) in written {
                let line = if file.is_some() {
                    "+ (not shown)"
                } else {
                    "- (removed)"
                };
                plan.difference(&node.name, path.display().to_string(), vec![line.into()]);
                if file.is_some() {
                    plan.waive(Code::CannotBeRead, &path.display().to_string());
                }
            }
            let old = Contents::from_iter(
                written
                    .keys()
                    .map(|path| (path.clone(), node.named.get(path).cloned())),
            );
            plan.undo(
                &node.name,
                "restore-files",
                "restore the credentials and settings",
                Action::call(call::WriteNamedFiles(old)),
            );
            plan.act(
                &node.name,
                "write-files",
                "write the credentials and settings",
                Action::call(call::WriteNamedFiles(written.clone())),
            );
        }
    }

    /// The versions of the files that will be the same on all nodes.
    pub(super) fn common_versions(&self) -> BTreeMap<PathBuf, Version> {
        let paths = BTreeSet::from_iter(
            self.nodes
                .iter()
                .flat_map(|n| n.node.named.contents.keys().chain(n.written.keys())),
        );
        let version = |path: &PathBuf| {
            let holders = || self.nodes.iter().filter(|n| n.takes(path));
            let now = digest(holders().next()?.file(path));
            let last = holders()
                .filter_map(|n| n.node.named.common.get(path))
                .max_by_key(|version| version.serial);
            let is_common =
                holders().all(|n| digest(n.file(path)) == now) && (now.is_some() || last.is_some());
            let serial = last.map_or(1, |last| last.serial + u64::from(last.digest != now));
            is_common.then(|| {
                (
                    path.clone(),
                    Version {
                        digest: now,
                        serial,
                    },
                )
            })
        };
        paths.into_iter().filter_map(version).collect()
    }
}
