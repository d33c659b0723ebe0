//! The steps of a move in its source store.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use btrfs_ops::{Content, Subvolume};
use confined_fs::{Dir, Flow};
use ha_container::migration::{OUTGOING, RECORD};
use ha_container::own_files::{self, OwnFile, Reach, Relocation};
use ha_container::subvolumes::{as_subvolume, remove_tree};
use ha_container::users::Neighbours;
use ha_container::{Bytes, Place, Role, Usage};
use lxc_rs::{ConfigFile, LxcPath};
use node_ops::paths::{resolve, resolve_outside};
use node_ops::shown;
use serde::{Deserialize, Serialize};

use super::export::{Export, subvolumes_below};
use super::wire::{History, Home, Message, NamedSnapshot};
use super::{Obstacle, Paths, Pool, Progress, Scope, Stage};
use crate::catalogue::entries;
use crate::error::{At, Result, ensure, error};
use crate::lineage;
use crate::named::{self, record};
use crate::removal::DEPARTED;
use crate::staging::{RETIRED, discard_restore, unstartable_config};

/// In the pool: the configuration that the original had before it was retired.
const FORMER_CONFIG: &str = "config";

/// The file [`RECORD`] in the pool. This is a stored format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    #[serde(flatten)]
    progress: Progress,
    /// The state of the container's directory at its last transfer.
    fingerprint: Option<u64>,
}

/// A container in the store that it leaves. Each step can be repeated, and returns the errors of the store.
#[derive(Debug)]
pub struct Departure(pub Paths);

#[allow(clippy::missing_errors_doc, reason = "stated for the type")]
impl Departure {
    /// Tells how far the move has come.
    pub fn progress(&self) -> Result<Progress> {
        let mut progress = self.record()?.progress;
        // The configuration decides, because the record is written after it.
        if self.is_retired() {
            if progress.stage != Stage::Delivered {
                progress.stage = Stage::Retired;
            }
        } else if self.0.home().symlink_metadata().is_ok() {
            progress.stage = Stage::AtSource;
        } else if progress.stage == Stage::AtSource {
            progress.stage = Stage::Absent;
        }
        Ok(progress)
    }

    /// Lists what the container would lack in the directory `to`, or would still use in this store.
    pub fn obstacles(&self, to: &Path) -> Result<Vec<Obstacle>> {
        let (usage, store) = (Usage::read(&self.0.home())?, resolve(&self.0.mount));
        let mut all = Vec::from_iter(self.0.earlier_move());
        let mut add = |problem: String, remedy: &str| {
            let remedy = remedy.to_owned();
            all.push(Obstacle { problem, remedy });
        };
        let (rootfs, name) = (usage.rootfs(), &self.0.container);
        if !rootfs.is_some_and(|rootfs| rootfs.is_subvolume()) {
            let problem = "its root file system is not a subvolume".to_owned();
            add(
                problem,
                "convert it with `failover convert-container` first",
            );
        }
        for link in [self.0.home(), self.0.home().join("config")] {
            if link.is_symlink() {
                let problem = format!("{} is a symbolic link", shown(&link));
                add(problem, "put what it leads to in its place");
            }
        }
        for used in usage.paths() {
            let (path, real) = (shown(&used.path), resolve(&used.path));
            let is_direct = real == resolve_outside(&used.path, usage.home());
            let is_in_root = used.role != Role::Root && usage.place(used) == Place::Root;
            if real.starts_with(&store) && !real.starts_with(usage.home()) {
                let remedy = format!("move that into {}", shown(usage.home()));
                add(format!("it uses {path}, which would stay behind"), &remedy);
            } else if real.starts_with(&store) && !is_direct && !is_in_root {
                let problem = format!("it uses {path} through a symbolic link");
                add(problem, "name the link's target in its configuration");
            }
        }
        let (config, files) = self.rewritten(to)?;
        let files = files.iter().map(|it| (it.path.as_path(), &it.content[..]));
        for used in Usage::with_files(to, &ConfigFile::parse(&config), files).paths() {
            if resolve(&used.path).starts_with(usage.home()) {
                let problem = format!("a file outside its directory names {}", shown(&used.path));
                add(problem, "move that line into its own configuration");
            }
        }
        for dir in self.backups() {
            for entry in entries(&dir)?.iter().filter(|entry| entry.is_damaged()) {
                let (path, defect) = (dir.join(&entry.name), entry.defect().unwrap_or_default());
                let problem = format!("snapshot {} of {name} is damaged: {defect}", entry.name);
                add(problem, &format!("delete {} and its parts", shown(&path)));
            }
        }
        Ok(all)
    }

    /// The files and directories outside the store that the container uses, and this host has.
    pub fn host_paths(&self) -> Result<Vec<PathBuf>> {
        let (usage, store) = (self.usage()?, resolve(&self.0.mount));
        let used = usage
            .paths()
            .iter()
            .filter(|used| used.role != Role::Output);
        let paths = used.map(|used| used.path.clone());
        Ok(Vec::from_iter(paths.filter(|path| {
            path.exists() && !resolve(path).starts_with(&store)
        })))
    }

    /// The bytes that the copy will take at least. Snapshots, metadata and compressed data come on top.
    pub fn least_size(&self) -> Result<u64> {
        let (home, mut extents) = (self.home()?, HashMap::new());
        btrfs_ops::sync(&home)?;
        for listed in subvolumes_below(&home)?.2 {
            Subvolume::open_by_id(&home, listed.info.id)?.scan(|content| {
                if let Content::Extent {
                    address,
                    bytes,
                    compressed: false,
                    ..
                } = content
                {
                    // An extent that several files share counts once.
                    let known: &mut u64 = extents.entry(address).or_default();
                    *known = bytes.max(*known);
                }
            })?;
        }
        Ok(extents.values().sum())
    }

    /// Records where the container goes, and whether it is to run there.
    pub fn begin(&self, to: &str, should_run: bool) -> Result<()> {
        let pool = self.pool()?;
        self.require_stage(&[Stage::AtSource])?;
        // The plan of an interrupted restore would stay behind.
        discard_restore(&self.0.lxcpath, &self.0.container)?;
        named::NamedSnapshot::trim_all(&self.0.snapshots, &self.0.container)?;
        let progress = Progress {
            stage: Stage::AtSource,
            to: to.to_owned(),
            should_run,
            marks_its_stop: true,
        };
        let record = Record {
            progress,
            fingerprint: None,
        };
        save(&pool, &record)
    }

    /// Writes a transfer for the directory `to`. `received` lists what the destination has from earlier ones.
    pub fn send(
        &self,
        (scope, to): (Scope, &Path),
        received: BTreeSet<String>,
        output: &mut dyn Write,
    ) -> Result<()> {
        let pool = self.pool()?;
        let mut export = Export::new(&pool.dir, received, output)?;
        let index = match scope {
            Scope::Advance => {
                self.require_stage(&[Stage::AtSource])?;
                self.history(&mut export, to)?;
                // The container is last, so that its snapshot is recent when it stops.
                export.tree(&self.home()?)?;
                Message::Advance
            }
            Scope::Container => {
                self.require_stage(&[Stage::AtSource])?;
                self.require_stopped()?;
                // Before the snapshots, so that a change between the two is noticed.
                let fingerprint = Some(self.fingerprint()?);
                let record = Record {
                    fingerprint,
                    ..self.record()?
                };
                save(&pool, &record)?;
                Message::Container(self.container(&mut export, to)?.into())
            }
            Scope::History => {
                self.require_stage(&[Stage::Retired])?;
                Message::History(self.history(&mut export, to)?)
            }
        };
        export.finish(&index)
    }

    /// Keeps the original from ever starting again. The caller must keep others from starting it meanwhile.
    pub fn retire(&self) -> Result<()> {
        let (pool, mut record) = (self.pool()?, self.record()?);
        self.require_stage(&[Stage::AtSource])?;
        self.require_stopped()?;
        ensure!(
            record.fingerprint == Some(self.fingerprint()?),
            Diverged,
            "container {} has changed since it was copied, and stays in its store",
            shown(&self.0.container)
        );
        pool.dir
            .replace(FORMER_CONFIG, &self.config()?, 0o600, None)?;
        let comment = format!(
            "{RETIRED} {}. Repeat `failover move-container` to complete that.",
            record.progress.to
        );
        // This root is no subvolume, so a rollback, which would bring a configuration back, is refused.
        let config = unstartable_config(&comment, &self.0.home());
        self.home()?
            .replace("config", config.as_bytes(), 0o600, None)?;
        record.progress.stage = Stage::Retired;
        save(&pool, &record)
    }

    /// Makes the original a container again. The caller must know that no copy exists.
    pub fn revive(&self) -> Result<()> {
        let (pool, mut record) = (self.pool()?, self.record()?);
        self.require_stage(&[Stage::Retired])?;
        if let Some(dir) = self
            .0
            .repository
            .as_ref()
            .filter(|dir| dir.join(self.hidden_name()).exists())
        {
            Dir::open(resolve(dir))?.rename(self.hidden_name(), &self.0.container)?;
        }
        self.home()?
            .replace("config", &self.config()?, 0o600, None)?;
        record.progress.stage = Stage::AtSource;
        save(&pool, &record)
    }

    /// Records that the copy has been started, so that a rerun leaves it as the operator has it by then.
    pub fn mark_started(&self) -> Result<()> {
        let (pool, mut record) = (self.pool()?, self.record()?);
        record.progress.should_run = false;
        save(&pool, &record)
    }

    /// Hides the container's snapshots from this store's backup jobs, none of which may be running.
    pub fn detach_backups(&self) -> Result<()> {
        self.require_stage(&[Stage::Retired])?;
        let Some(dir) = self.0.backups().filter(|dir| dir.exists()) else {
            return Ok(());
        };
        let repository = Dir::open(resolve(dir.parent().unwrap_or(&dir)))?;
        repository.replace(format!("{DEPARTED}{}", self.0.container), b"", 0o600, None)?;
        repository.rename(&self.0.container, self.hidden_name())?;
        Ok(repository.sync()?)
    }

    /// Records that the destination has everything.
    pub fn mark_delivered(&self) -> Result<()> {
        let (pool, mut record) = (self.pool()?, self.record()?);
        self.require_stage(&[Stage::Retired, Stage::Delivered])?;
        record.progress.stage = Stage::Delivered;
        save(&pool, &record)
    }

    /// Deletes the pool, and after the delivery also the snapshots for backups.
    pub fn clean_up(&self) -> Result<()> {
        let pool = self.pool()?;
        let stage = self.require_stage(&[Stage::Absent, Stage::AtSource, Stage::Delivered])?;
        let repository = self.0.repository.as_ref().filter(|dir| dir.exists());
        if let Some(repository) = repository.filter(|_| stage == Stage::Delivered) {
            remove_tree(&Dir::open(resolve(repository))?, self.hidden_name())?;
        }
        pool.remove()
    }

    /// The name of the pool, and of the detached snapshots in the repository.
    fn hidden_name(&self) -> String {
        format!("{OUTGOING}{}", self.0.container)
    }

    fn pool(&self) -> Result<Pool> {
        Pool::open(&self.0, self.hidden_name())
    }

    fn home(&self) -> Result<Dir> {
        Ok(Dir::open(resolve(&self.0.home()))?)
    }

    /// The directories that hold its snapshots for backups.
    fn backups(&self) -> impl Iterator<Item = PathBuf> {
        let detached = self.0.repository.iter();
        let detached = detached.map(|dir| dir.join(self.hidden_name()));
        detached.chain(self.0.backups())
    }

    fn record(&self) -> Result<Record> {
        let path = self.0.lxcpath.join(self.hidden_name()).join(RECORD);
        match bounded_read::read(&path, Limit::STATE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Record::default()),
            text => serde_json::from_slice(&text.at(&path)?).at(&path),
        }
    }

    fn is_retired(&self) -> bool {
        let config = bounded_read::read(self.0.home().join("config"), Limit::CONFIG);
        config.is_ok_and(|text| text.starts_with(RETIRED.as_bytes()))
    }

    fn require_stage(&self, allowed: &[Stage]) -> Result<Stage> {
        let stage = self.progress()?.stage;
        ensure!(
            allowed.contains(&stage),
            Diverged,
            "another command has changed container {} during its move",
            shown(&self.0.container)
        );
        Ok(stage)
    }

    fn require_stopped(&self) -> Result<()> {
        let running = lxc_rs::active(&LxcPath::new(&self.0.lxcpath)?)?;
        ensure!(
            running.iter().all(|it| it.as_str() != self.0.container),
            Busy,
            "container {} was started during its move, and stays in its store",
            shown(&self.0.container)
        );
        Ok(())
    }

    /// The container's own configuration, also after the original is retired.
    fn config(&self) -> Result<Vec<u8>> {
        let path = match self.progress()?.stage {
            Stage::AtSource => self.0.home().join("config"),
            _ => self.0.lxcpath.join(self.hidden_name()).join(FORMER_CONFIG),
        };
        bounded_read::read(&path, Limit::CONFIG).at(&path)
    }

    fn usage(&self) -> Result<Usage> {
        Ok(Usage::of(
            &self.0.home(),
            &ConfigFile::parse(&self.config()?),
        ))
    }

    fn relocation(&self, to: &Path) -> Result<Relocation> {
        let mut homes = self.usage()?.home_spellings();
        homes.insert(self.0.home());
        // The root file system keeps its path within the directory.
        Ok(Relocation::new(&to.join("rootfs"), homes, to))
    }

    /// The configuration for the directory `to`, and likewise the includes, hooks and fstab in the container's directory.
    fn rewritten(&self, to: &Path) -> Result<(Vec<u8>, Vec<OwnFile>)> {
        let (usage, moved) = (self.usage()?, self.relocation(to)?);
        let neighbours = Neighbours::read(usage.home(), [&self.0.lxcpath]);
        let mut files = own_files::save(&usage, &neighbours, Reach::Home)?.files;
        let mounted = usage.paths().iter().filter(|used| used.is_mount());
        let mounted = Vec::from_iter(mounted.map(|used| usage.place(used)));
        files.retain(|file| {
            !file.content.contains(&0) && !mounted.contains(&Place::Home(file.path.clone()))
        });
        for file in &mut files {
            file.content = moved.apply(&file.content);
        }
        Ok((moved.apply(&self.config()?), files))
    }

    fn container(&self, export: &mut Export<'_>, to: &Path) -> Result<Home> {
        let home = self.home()?;
        let ((tree, within), (config, files)) = (export.tree(&home)?, self.rewritten(to)?);
        let files = files.into_iter().map(|file| (file.path, file.content));
        let files = files.chain([("config".into(), config)]);
        let mut stores = vec![btrfs_ops::filesystem_info(&home)?.fsid];
        stores.extend(lineage::predecessors(home.path()));
        Ok(Home {
            tree,
            within,
            rewritten: Vec::from_iter(files.map(|(path, text)| (Bytes::of(&path), Bytes(text)))),
            stores,
        })
    }

    fn history(&self, export: &mut Export<'_>, to: &Path) -> Result<History> {
        let mut history = History::default();
        for dir in self.backups() {
            history.backups.extend(export.backups(&dir)?);
        }
        if !self.0.snapshots.exists() {
            return Ok(history);
        }
        let (all, moved) = (Dir::open(resolve(&self.0.snapshots))?, self.relocation(to)?);
        for name in all.names()? {
            let inode = all.inode(&name)?;
            if !inode.metadata().is_dir() {
                continue;
            }
            let name = name.to_str().filter(|_| as_subvolume(&inode).is_some());
            let name = name.ok_or_else(|| {
                error!(
                    Damaged,
                    "{} is no snapshot; move it away",
                    shown(inode.path())
                )
            })?;
            let record = match all.find(format!("{name}.json"))? {
                Some(file) => {
                    let text = file.read(Limit::STATE.bytes())?.unwrap_or_default();
                    Some(Bytes(record::relocated(&text, file.path(), &moved)?))
                }
                None => None,
            };
            history.snapshots.push(NamedSnapshot {
                name: name.to_owned(),
                record,
                tree: export.tree(&inode.open_dir()?)?.0,
            });
        }
        Ok(history)
    }

    /// A number that changes with any file or subvolume in the container's directory.
    fn fingerprint(&self) -> Result<u64> {
        let (home, mut hasher) = (self.home()?, DefaultHasher::new());
        btrfs_ops::sync(&home)?;
        for listed in subvolumes_below(&home)?.2 {
            (
                listed.path,
                listed.info.id.to_string(),
                listed.info.ctransid.0,
            )
                .hash(&mut hasher);
        }
        home.walk(|entry| -> Result<Flow> {
            if as_subvolume(entry.inode).is_some() {
                return Ok(Flow::Skip);
            }
            let file = entry.inode.metadata();
            (entry.path, file.len(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
            Ok(Flow::Continue)
        })?;
        Ok(hasher.finish())
    }
}

fn save(pool: &Pool, record: &Record) -> Result<()> {
    let text = serde_json::to_vec(record).at(pool.dir.path())?;
    Ok(pool.dir.replace(RECORD, &text, 0o600, None)?)
}
