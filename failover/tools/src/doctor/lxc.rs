//! Finds, reads and corrects the LXC configurations in a tree.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use lxc_rs::{ConfigFile, Expanded};

use super::error::{Error, Result};
use super::files::sorted_entries;
use super::report::Position;

/// A configuration of liblxc.
pub(super) struct LxcFile {
    pub(super) file: PathBuf,
    pub(super) config: ConfigFile,
    pub(super) kind: Kind,
}

/// What a configuration is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// New containers.
    Default,
    /// The container with the name of its directory.
    Container(String),
    /// Other files that include it.
    Included,
}

impl LxcFile {
    fn read(file: PathBuf, kind: Kind) -> Result<Option<LxcFile>> {
        match bounded_read::read(&file, Limit::CONFIG) {
            Ok(bytes) => Ok(Some(LxcFile {
                config: ConfigFile::parse(&bytes),
                file,
                kind,
            })),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::io(&file, e)),
        }
    }

    /// Whether any line has a key of liblxc, valid or not.
    pub(super) fn has_lxc_key(&self) -> bool {
        let mut lines = (1..).map_while(|number| self.config.line(number));
        lines.any(|line| line.trim_start().starts_with("lxc."))
    }

    /// The position of `what` in a line.
    pub(super) fn place(&self, line: usize, what: &str) -> Position {
        place(&self.file, &self.config, line, what)
    }

    /// The files in the tree that liblxc reads together with this one: included files, and files
    /// that include this one.
    fn others<'a>(&self, root: &Path, all: &'a [LxcFile]) -> Vec<&'a ConfigFile> {
        let includes = self.config.included_files(root);
        let others = all.iter().filter(|other| {
            let includes_it = || other.config.included_files(root).contains(&self.file);
            other.file != self.file && (includes.contains(&other.file) || includes_it())
        });
        others.map(|other| &other.config).collect()
    }

    /// The corrected file, and a list of the changes.
    pub(super) fn corrected(&self, root: &Path, all: &[LxcFile]) -> (ConfigFile, Vec<String>) {
        let mut config = self.config.clone();
        let changes = config.modernize(&self.others(root, all));
        let mut what: Vec<_> = changes.iter().map(ToString::to_string).collect();
        if config.get("lxc.start.auto").is_some_and(starts) {
            config.set("lxc.start.auto", "0");
            what.push("autostart disabled".into());
        }
        (config, what)
    }

    /// Its items and those of included files, with their current names, if known.
    pub(super) fn items(&self, root: &Path) -> Vec<Expanded> {
        let mut items = self.config.expanded(root);
        items.retain(|item| item.key != "lxc.include");
        let now = modernized(&items)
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

    /// Its [items](LxcFile::items) as one configuration without includes.
    pub(super) fn flattened(&self, root: &Path) -> ConfigFile {
        modernized(&self.items(root))
    }

    /// The position of an item of [`LxcFile::items`].
    pub(super) fn place_of(&self, item: &Expanded, what: &str) -> Position {
        self.place_in(item.file.as_deref(), item.line, what)
    }

    /// A position in this file or in an included one.
    pub(super) fn place_in(&self, included: Option<&Path>, line: usize, what: &str) -> Position {
        let Some(file) = included else {
            return self.place(line, what);
        };
        let config = ConfigFile::read(file).unwrap_or_default();
        place(file, &config, line, what)
    }
}

/// A configuration with one line for each item, under its current name.
fn modernized(items: &[Expanded]) -> ConfigFile {
    let mut flat = ConfigFile::default();
    for item in items {
        // In quotes, because liblxc removes one pair.
        let mut value = OsString::from("\"");
        value.push(&item.value);
        value.push("\"");
        flat.append(&item.key, value);
    }
    flat.modernize(&[]);
    flat
}

fn place(file: &Path, config: &ConfigFile, line: usize, what: &str) -> Position {
    let text = config.line(line).unwrap_or_default();
    let before = text.find(what).map_or(text.as_str(), |at| &text[..at]);
    Position {
        file: file.display().to_string(),
        line,
        column: 1 + before.chars().count(),
        text: bounded_read::excerpt(&text).into_owned(),
    }
}

/// Whether a value of `lxc.start.auto` starts a container at boot.
pub(super) fn starts(value: &OsStr) -> bool {
    let number = value.to_str().and_then(|value| value.parse::<u32>().ok());
    number.is_some_and(|number| number > 0)
}

/// All files of liblxc in a tree: `etc/lxc/default.conf`, every container's `config` in the usual
/// directories, in that of `etc/lxc/lxc.conf` and in `lxcpaths`, and all included files.
pub(super) fn read(root: &Path, lxcpaths: &BTreeSet<PathBuf>) -> Result<(Vec<LxcFile>, Vec<Link>)> {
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
pub(super) struct Link {
    pub(super) link: PathBuf,
    pub(super) target: PathBuf,
    /// The configuration that it refers to, if the tree contains it.
    pub(super) config: Option<PathBuf>,
}

impl Link {
    pub(super) fn name(&self) -> String {
        let name = self.link.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }
}

/// The links in an lxcpath. Their targets are below `root`, as on the node.
fn linked(root: &Path, lxcpath: &Path) -> Result<Vec<Link>> {
    let mut links = Vec::new();
    for link in sorted_entries(lxcpath)? {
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
) -> Result<()> {
    for path in sorted_entries(dir)? {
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
                file.has_lxc_key() || dir.join("rootfs").is_dir() || (lxcpath && depth == 1);
            out.extend(is_one.then_some(file));
        }
    }
    Ok(())
}
