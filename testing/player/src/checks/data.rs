//! Check 1: each acknowledged write is there, unless a command has named its destruction, and each snapshot and
//! backup restores to what it has captured, or has said what it left out.

use std::collections::{BTreeMap, BTreeSet};

use super::command::{Id, Request, Source};
use super::state::State;
use super::{Check, Ended, Violation};
use crate::observation::{Container, Entry, Kind, RETIRED, Tree, setting};
use crate::site::Ran;

/// How much of the original a container must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fidelity {
    /// Its root file system and configuration.
    Same,
    /// Its root file system, with an identity of its own.
    Copy,
    /// The same without what tar does not record.
    Archive,
}

/// What a container's directory may be like.
#[derive(Clone, Debug)]
enum Possible {
    Absent,
    Anything,
    Like(Box<Likeness>),
}

#[derive(Clone, Debug)]
struct Likeness {
    root: Tree,
    /// Empty if it may be anything.
    config: String,
    /// The data beside the root file system, if it is known.
    beside: Option<Tree>,
    fidelity: Fidelity,
    /// What commands have said that they leave out.
    omitted: String,
}

impl Possible {
    fn same(container: &Container) -> Self {
        Possible::Like(Box::new(Likeness {
            root: container.root.clone(),
            config: container.config.clone(),
            beside: Some(container.beside.clone()),
            fidelity: Fidelity::Same,
            omitted: String::new(),
        }))
    }

    fn changed(mut self, change: impl FnOnce(&mut Likeness)) -> Self {
        if let Possible::Like(likeness) = &mut self {
            change(likeness);
        }
        self
    }

    fn difference(&self, found: Option<&Container>) -> Option<String> {
        match (self, found) {
            (Possible::Anything, _) | (Possible::Absent, None) => None,
            (Possible::Absent, Some(_)) => Some("its directory is still there".into()),
            (Possible::Like(_), None) => Some("its directory is gone".into()),
            (Possible::Like(wanted), Some(found)) => wanted.difference(found),
        }
    }
}

impl Likeness {
    fn difference(&self, found: &Container) -> Option<String> {
        let identity = ["etc/hostname", "etc/machine-id"];
        let said = |path: &str| {
            let mut ancestors = path
                .match_indices('/')
                .map(|(at, _)| &path[..at])
                .skip(1)
                .chain([path]);
            ancestors.any(|it| self.omitted.contains(it))
        };
        let counts = |path: &str| {
            // liblxc creates and unlinks this file at each start, so a crash during a start can leave it.
            path != ".lxc_keep"
                && !said(path)
                && (self.fidelity == Fidelity::Same || !identity.contains(&path))
        };
        let comparable = |entry: &Entry| {
            let mut entry = entry.clone();
            if self.fidelity == Fidelity::Archive {
                entry.flags = 0;
                if matches!(entry.kind, Kind::Subvolume { .. }) {
                    entry.kind = Kind::Directory;
                }
            }
            entry
        };
        let config = self.fidelity == Fidelity::Same
            && !self.config.is_empty()
            && self.config != found.config;
        (difference(&self.root, &found.root, counts, comparable).map(|it| format!("rootfs/{it}")))
            .or_else(|| difference(self.beside.as_ref()?, &found.beside, |_| true, Entry::clone))
            .or_else(|| config.then(|| "its configuration has changed".into()))
    }
}

/// Describes the first difference between two trees.
pub(super) fn difference(
    wanted: &Tree,
    found: &Tree,
    counts: impl Fn(&str) -> bool,
    comparable: impl Fn(&Entry) -> Entry,
) -> Option<String> {
    let mut paths = wanted
        .keys()
        .chain(found.keys())
        .filter(|path| counts(path));
    paths.find_map(|path| {
        match (
            wanted.get(path).map(&comparable),
            found.get(path).map(&comparable),
        ) {
            (Some(_), None) => Some(format!("{path} is missing")),
            (None, Some(_)) => Some(format!("{path} should not be there")),
            (Some(wanted), Some(found)) if wanted != found => {
                Some(format!("{path} was {wanted:?}, and is {found:?}"))
            }
            _ => None,
        }
    })
}

/// A snapshot or backup.
#[derive(Clone, Debug, Default)]
struct Version {
    possible: Vec<Possible>,
    /// Whether it is known to exist.
    certain: bool,
    /// Higher for one that was taken later.
    order: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Data {
    /// A container that is not in here may be anything.
    containers: BTreeMap<Id, Vec<Possible>>,
    /// What each container has last seen in its mounts.
    mounted: BTreeMap<Id, Tree>,
    snapshots: BTreeMap<(Id, String), Version>,
    /// The two places of each container whose move may be incomplete.
    moves: BTreeSet<(Id, Id)>,
    /// By container and time.
    backups: BTreeMap<(String, String), Version>,
    /// What the last backup command has said that it leaves out.
    omitted: String,
    /// The notes that the operator has written into configuration files.
    notes: BTreeSet<String>,
    files: BTreeMap<&'static str, String>,
}

fn omissions(ran: &Ran) -> String {
    let (steps, summary) = ran
        .output
        .split_once("left out:\n")
        .unwrap_or((&ran.output, ""));
    let lines = steps.lines().filter(|line| line.contains("NOT INCLUDED"));
    let lines = lines.chain(summary.lines());
    lines.collect::<Vec<_>>().join("\n")
}

fn violation(rule: &'static str, detail: String) -> Violation {
    Violation::new(Check::Data, rule, detail)
}

impl Data {
    /// The snapshots that are known to exist.
    pub(crate) fn snapshots(&self) -> Vec<(Id, String)> {
        (self
            .snapshots
            .iter()
            .filter(|(_, it)| it.certain)
            .map(|(key, _)| key.clone()))
        .collect()
    }

    /// Takes whatever the store's containers are like next as the user's work.
    pub(crate) fn accept_changes(&mut self, store: &str) {
        self.containers.retain(|id, _| id.store != store);
        self.mounted.retain(|id, _| id.store != store);
    }

    /// The same for the configuration files.
    pub(crate) fn accept_edits(&mut self) {
        self.notes.clear();
    }

    /// The operator has accepted that any write is lost.
    pub(crate) fn forget(&mut self) {
        self.containers.clear();
        self.mounted.clear();
        self.snapshots.clear();
        self.moves.clear();
    }

    fn current(&self, id: &Id) -> Vec<Possible> {
        self.containers
            .get(id)
            .cloned()
            .unwrap_or(vec![Possible::Anything])
    }

    /// The container is like one of `new` after a command that has succeeded, and may be after one that has not.
    fn becomes(&mut self, id: &Id, new: Vec<Possible>, ended: Ended, before: &State) {
        let was_absent = before.files(&id.store).is_some() && before.container(id).is_none();
        let old = if was_absent && !self.containers.contains_key(id) {
            vec![Possible::Absent]
        } else {
            self.current(id)
        };
        let possible = match ended {
            Ended::Unchanged => return,
            Ended::Done => new,
            Ended::Unsure => new.into_iter().chain(old).collect(),
        };
        self.containers.insert(id.clone(), possible);
    }

    /// Like [`becomes`](Self::becomes), for a command that must not overwrite a container.
    fn appears(&mut self, id: &Id, new: Vec<Possible>, ended: Ended, before: &State) {
        let exists = before.container(id).is_some();
        if before.files(&id.store).is_none() {
            self.becomes(id, new, Ended::Unsure, before);
        } else if !exists || (ended == Ended::Done && !before.is_placed(id)) {
            self.becomes(id, new, ended, before);
        }
    }

    fn relocate(&mut self, from: &Id, to: &Id, ended: Ended, before: &State) {
        let home = |id: &Id| format!("/srv/{}/containers/{}", id.store, id.name);
        let relocated = |it: Possible| {
            it.changed(|it| match it.config.starts_with(RETIRED) {
                true => it.fidelity = Fidelity::Copy,
                false => it.config = it.config.replace(&home(from), &home(to)),
            })
        };
        let original = self.current(from);
        if before.container(to).is_none() {
            let copy = original.iter().cloned().map(relocated).collect();
            self.becomes(to, copy, ended, before);
        }
        let mut left = vec![Possible::Absent];
        if ended != Ended::Done {
            // A retired original has its files, and another configuration.
            let retired = |it: Possible| it.changed(|it| it.fidelity = Fidelity::Copy);
            left.extend(original.into_iter().map(retired));
            if before.container(from).is_some() {
                self.moves.insert((from.clone(), to.clone()));
            }
        }
        self.becomes(from, left, ended, before);
        if let Some(mounted) = self.mounted.remove(from).filter(|_| ended == Ended::Done) {
            // The host's directory is another one on each node.
            let own = mounted
                .into_iter()
                .filter(|(path, _)| !path.starts_with("host"));
            self.mounted.insert(to.clone(), own.collect());
        }
        for ((of, name), mut version) in std::mem::take(&mut self.snapshots) {
            if of != *from {
                self.snapshots.insert((of, name), version);
            } else if ended == Ended::Done {
                version.possible = version.possible.into_iter().map(relocated).collect();
                self.snapshots.insert((to.clone(), name), version);
            }
        }
    }

    /// An interrupted move must leave the container in one of its stores, and at most one that can start.
    fn check_moves(&self, state: &State) -> Option<Violation> {
        let is_read = |id: &Id| state.files(&id.store).is_some();
        let mut moves = self.moves.iter();
        moves.find_map(|(from, to)| {
            let rule = match (state.container(from), state.container(to)) {
                (None, None) if is_read(from) && is_read(to) => "a move has lost its container",
                (Some(one), Some(other))
                    if [one, other]
                        .iter()
                        .all(|it| !it.config.starts_with(RETIRED)) =>
                {
                    "a move has left two containers that can start"
                }
                _ => return None,
            };
            Some(violation(rule, format!("{from} and {to}")))
        })
    }

    fn capture(&mut self, id: &Id, name: &str, ran: &Ran, ended: Ended) {
        let note = |it: Possible| it.changed(|it| it.omitted = omissions(ran));
        let current = self.current(id).into_iter().map(note);
        let version = self
            .snapshots
            .entry((id.clone(), name.to_owned()))
            .or_default();
        if ended != Ended::Unchanged && !version.certain {
            version.possible.extend(current);
            version.certain = ended == Ended::Done;
        }
    }

    fn snapshot(&self, id: &Id, name: &str) -> Option<&Version> {
        self.snapshots
            .get(&(id.clone(), name.to_owned()))
            .filter(|it| !it.possible.is_empty())
    }

    /// The backup that a command should use, if that can be known. It may pass over one if it says so.
    fn backup(
        &self,
        container: &str,
        source: &Source,
        ran: &Ran,
        before: &State,
    ) -> Option<&Version> {
        let host = source.host.as_deref().unwrap_or(ran.node);
        let listed = before
            .nodes
            .get(host)?
            .backups
            .get(&source.dir)?
            .get(container)?;
        let wanted = listed
            .iter()
            .filter(|time| source.time.as_ref().is_none_or(|it| it == *time));
        let versions = wanted.map(|time| {
            Some((
                time,
                self.backups.get(&(container.to_owned(), time.clone()))?,
            ))
        });
        let (time, newest) = versions
            .collect::<Option<Vec<_>>>()?
            .into_iter()
            .max_by_key(|(_, it)| it.order)?;
        let is_passed_over = |line: &str| line.contains(time) && line.contains("future");
        (!ran.output.lines().any(is_passed_over)).then_some(newest)
    }

    /// Notes what a command has done, or may have done. `image` is the source of a new container.
    pub(super) fn apply(
        &mut self,
        request: &Request,
        ran: &Ran,
        ended: Ended,
        before: &State,
        image: Option<Tree>,
    ) {
        let restored = |version: Option<&Version>, fidelity, beside: Option<Tree>| {
            let possible = version.map_or(vec![Possible::Anything], |it| it.possible.clone());
            let restore = |it: Possible| {
                it.changed(|it| {
                    (it.fidelity, it.beside) = (fidelity, beside.clone());
                    it.omitted += &omissions(ran);
                })
            };
            Vec::from_iter(possible.into_iter().map(restore))
        };
        match request {
            // It has resumed with the copy of an earlier run, and has said so.
            Request::Create { .. } if ran.output.contains("is not read again") => {}
            Request::Create { id, archive, .. } => {
                let fidelity = if *archive {
                    Fidelity::Archive
                } else {
                    Fidelity::Copy
                };
                let like = |root| Likeness {
                    root,
                    config: String::new(),
                    beside: None,
                    fidelity,
                    omitted: omissions(ran),
                };
                let new = image.map_or(Possible::Anything, |root| {
                    Possible::Like(Box::new(like(root)))
                });
                self.appears(id, vec![new], ended, before);
            }
            Request::Remove { id, erase: true } if ended != Ended::Unchanged => {
                let gone = if ended == Ended::Done {
                    Possible::Absent
                } else {
                    Possible::Anything
                };
                self.containers.insert(id.clone(), vec![gone]);
                self.mounted.remove(id);
                self.snapshots.retain(|(of, _), _| of != id);
                self.moves.retain(|(from, to)| from != id && to != id);
            }
            Request::Snapshot { id, name } => self.capture(id, name, ran, ended),
            Request::DeleteSnapshot { id, name } if ended != Ended::Unchanged => {
                self.snapshots.remove(&(id.clone(), name.clone()));
            }
            Request::Rollback { id, name, keep_as } => {
                if let Some(keep_as) = keep_as {
                    // It is saved before anything can fail.
                    self.capture(
                        id,
                        keep_as,
                        ran,
                        if ran.status == Some(0) {
                            ended
                        } else {
                            Ended::Unsure
                        },
                    );
                }
                let beside = before.container(id).map(|it| it.beside.clone());
                let mut new = restored(self.snapshot(id, name), Fidelity::Same, beside);
                // The data comes back too, if only this container mounts it.
                let saved = self
                    .snapshot(id, name)
                    .into_iter()
                    .flat_map(|it| it.possible.clone());
                new.extend(saved.map(|it| it.changed(|it| it.omitted += &omissions(ran))));
                self.becomes(id, new, ended, before);
                if ended != Ended::Unchanged {
                    // The configuration may name other mounts now.
                    self.mounted.remove(id);
                }
            }
            Request::RestoreSnapshot { id, name, into } => {
                let new = restored(self.snapshot(id, name), Fidelity::Copy, None);
                self.appears(into, new, ended, before);
            }
            Request::Restore {
                container,
                source,
                into,
            } => {
                let new = restored(
                    self.backup(container, source, ran, before),
                    Fidelity::Copy,
                    None,
                );
                self.appears(into, new, ended, before);
            }
            Request::Clone { id, into } => {
                let now = Version {
                    possible: self.current(id),
                    ..Version::default()
                };
                let new = restored(Some(&now), Fidelity::Copy, None);
                self.appears(into, new, ended, before);
            }
            Request::Limit(id) => {
                let limit = |it: Possible| it.changed(|it| it.config.clear());
                let new = self.current(id).into_iter().map(limit).collect();
                self.becomes(id, new, ended, before);
            }
            Request::Convert(id) => {
                let convert = |it: Possible| it.changed(|it| it.fidelity = Fidelity::Copy);
                let new = self.current(id).into_iter().map(convert).collect();
                self.becomes(id, new, ended, before);
            }
            Request::Relocate { id, to } if ended != Ended::Unchanged => {
                self.relocate(id, to, ended, before)
            }
            // Its neighbours may mount from it. The check of backups judges what a target gives.
            Request::Replace(id) | Request::RestorePath(id) if ended != Ended::Unchanged => {
                self.accept_changes(&id.store)
            }
            Request::Backup(_) => self.omitted = omissions(ran),
            _ => {}
        }
    }

    /// For an undisturbed command on a healthy cluster: whether it has failed to restore what is known to be there.
    pub(super) fn cannot_restore(
        &self,
        request: &Request,
        ran: &Ran,
        before: &State,
    ) -> Option<Violation> {
        let is_free =
            |id| before.container(id).is_none() && before.active(&id.store) == Some(ran.node);
        let starts =
            |it: &Possible| matches!(it, Possible::Like(it) if it.root.contains_key("sbin/init"));
        let is_there = match request {
            Request::Rollback { id, name, .. } => self
                .snapshot(id, name)
                .is_some_and(|it| it.certain && it.possible.iter().all(starts)),
            Request::RestoreSnapshot { id, name, into } => {
                self.snapshot(id, name).is_some_and(|it| it.certain) && is_free(into)
            }
            Request::Restore {
                container,
                source,
                into,
            } => self.backup(container, source, ran, before).is_some() && is_free(into),
            Request::RestoreTest { container, source } => {
                let store = source
                    .dir
                    .split('/')
                    .find(|it| before.stores().contains(*it));
                let is_here = store.is_some_and(|store| before.active(store) == Some(ran.node));
                is_here
                    && self
                        .backup(container, source, ran, before)
                        .is_some_and(|it| it.possible.iter().all(starts))
            }
            _ => false,
        };
        let last_line = || ran.output.lines().last().unwrap_or_default().to_owned();
        (is_there && ran.status == Some(1))
            .then(|| violation("a snapshot or backup cannot be restored", last_line()))
    }

    /// Compares the model with the state, and then takes the state as the truth.
    pub(super) fn compare(&mut self, state: &State, faults_explain_errors: bool) -> Vec<Violation> {
        let mut violations = Vec::from_iter(self.lost_notes(state));
        violations.extend(self.check_moves(state));
        for store in state.stores() {
            let read = state
                .active(&store)
                .and_then(|node| state.replica(node, &store)?.store.as_ref());
            match read {
                Some(Err(error)) if !faults_explain_errors => {
                    violations.push(violation("a store cannot be read", error.clone()))
                }
                Some(Ok(_)) => {
                    self.learn_backups(state, &store);
                    violations.extend(self.compare_store(state, &store));
                }
                _ => {}
            }
        }
        violations
    }

    fn compare_store(&mut self, state: &State, store: &str) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut new = Vec::new();
        for (id, possible) in self.containers.iter().filter(|(id, _)| id.store == store) {
            let differences = possible.iter().map(|it| it.difference(state.container(id)));
            if let Some(differences) = differences.collect::<Option<Vec<_>>>() {
                violations.push(violation(
                    "a container's files are not what they should be",
                    format!("{id}: {}", differences.join("; or ")),
                ));
            }
            if (possible.iter())
                .any(|it| matches!(it, Possible::Like(it) if it.fidelity != Fidelity::Same))
            {
                new.push(id.clone());
            }
        }
        self.containers.retain(|id, _| id.store != store);
        self.mounted
            .retain(|id, _| id.store != store || state.container(id).is_some());
        let all = state.containers();
        // The drill removes its own container.
        for (id, container) in all
            .iter()
            .filter(|(id, _)| id.store == store && !id.name.contains("drill"))
        {
            self.containers
                .insert(id.clone(), vec![Possible::same(container)]);
            let address =
                |it: &Container| setting(&it.config, "lxc.net.0.hwaddr").map(str::to_owned);
            let mut others = all
                .iter()
                .filter(|(other, _)| other != id && new.contains(id));
            if let Some((twin, _)) =
                others.find(|(_, it)| address(it).is_some() && address(it) == address(container))
            {
                violations.push(violation(
                    "a copy has the MAC address of another container",
                    format!("{id} and {twin}"),
                ));
            }
            let Some(found) = &container.mounted else {
                continue;
            };
            if let Some(seen) = self.mounted.insert(id.clone(), found.clone()) {
                let lost = difference(&seen, found, |path| seen.contains_key(path), Entry::clone);
                violations.extend(lost.map(|it| {
                    violation(
                        "a container's mounted data has changed",
                        format!("{id}: /mnt/{it}"),
                    )
                }));
            }
        }
        violations
    }

    /// A new backup has one of the states that its container may have had since the last observation.
    fn learn_backups(&mut self, state: &State, store: &str) {
        let dir = format!("/srv/{store}/backups");
        for (name, times) in state
            .nodes
            .values()
            .filter_map(|it| it.backups.get(&dir))
            .flatten()
        {
            let id = Id {
                store: store.to_owned(),
                name: name.clone(),
            };
            let new = |time: &&String| !self.backups.contains_key(&(name.clone(), (*time).clone()));
            for time in Vec::from_iter(times.iter().filter(new)) {
                let note = |it: Possible| it.changed(|it| it.omitted.clone_from(&self.omitted));
                let possible = self.current(&id).into_iter().map(note).collect();
                let order = self.backups.len();
                (self.backups).insert(
                    (name.clone(), time.clone()),
                    Version {
                        possible,
                        certain: true,
                        order,
                    },
                );
            }
        }
    }

    /// A note, such as `note-7`, stands for an edit. It must stay in the files of some node.
    fn lost_notes(&mut self, state: &State) -> Option<Violation> {
        for (node, observation) in &state.nodes {
            (self.files).insert(
                node,
                observation
                    .files
                    .values()
                    .cloned()
                    .collect::<Vec<_>>()
                    .join("\n"),
            );
        }
        let words = self.files.values().flat_map(|text| text.split_whitespace());
        let notes = BTreeSet::from_iter(
            words
                .filter(|word| word.starts_with("note-"))
                .map(str::to_owned),
        );
        let rejected = || state.nodes.values().flat_map(|it| &it.rejected);
        let is_set_aside = |note: &&String| rejected().any(|text| text.contains(*note));
        let lost = (self.notes.difference(&notes).find(|it| !is_set_aside(it))).cloned();
        self.notes = notes;
        lost.map(|note| violation("an edit of the configuration is lost", note))
    }
}
