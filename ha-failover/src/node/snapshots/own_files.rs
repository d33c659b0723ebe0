//! The files in a container's directory that its configuration names: includes, an fstab, hooks, mounted files.
//!
//! Paths come only from the configuration and its fstab. No symbolic link in a subdirectory is followed, because the
//! container can write to whatever is mounted into it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use lxc_rs::{ConfigFile, Rootfs};
use node_ops::confined::{self, Found};
use node_ops::paths::{resolve_outside, resolve_where};
use node_ops::{shown, with_path_moved};
use serde::{Deserialize, Serialize};

use super::host;
use crate::node::step::Performed;

/// Larger files are data.
const LARGEST_FILE: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedFile {
    mode: u32,
    text: String,
}

/// By their path in the container's directory.
type Saved = BTreeMap<String, SavedFile>;

/// A container's directory, resolved, and a configuration.
pub(super) struct OwnFiles<'a> {
    home: PathBuf,
    config: &'a str,
}

/// Paths relative to the container's directory.
#[derive(Default)]
struct Named {
    all: BTreeSet<PathBuf>,
    /// Those that are mounted into the container.
    mounted: BTreeSet<PathBuf>,
    /// The configuration and the root file system.
    elsewhere_in_snapshot: Vec<PathBuf>,
}

impl<'a> OwnFiles<'a> {
    pub(super) fn new(home: &Path, config: &'a str) -> Self {
        let home = node_ops::paths::resolve(home);
        Self { home, config }
    }

    /// Reads the small text files that are named. Also returns what else the directory has.
    pub(super) fn save(&self) -> Performed<(Saved, Vec<String>)> {
        let (mut saved, mut lacks) = (Saved::new(), Vec::new());
        let named = self.named(&Saved::new());
        for relative in &named.all {
            let path = self.home.join(relative);
            let file =
                match confined::read(&self.target(relative), LARGEST_FILE).map_err(|e| host(&e))? {
                    Found::Nothing => continue,
                    Found::Other => None,
                    Found::File { metadata, content } => {
                        let mode = metadata.mode() & 0o777;
                        (String::from_utf8(content).ok()).map(|text| SavedFile { mode, text })
                    }
                };
            match relative.to_str().zip(file) {
                Some((relative, file)) => _ = saved.insert(relative.to_owned(), file),
                None => lacks.push(shown(&path).to_string()),
            }
        }
        for entry in fs::read_dir(&self.home).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let mut known = named.all.iter().chain(&named.elsewhere_in_snapshot);
            // Hidden entries are those of liblxc and of our own steps.
            if !name.as_encoded_bytes().starts_with(b".")
                && !known.any(|path| path.starts_with(&name))
            {
                lacks.push(shown(&entry.path()).to_string());
            }
        }
        Ok((saved, lacks))
    }

    /// Writes the saved files back, except over a mounted one, which is data. Returns those that it had to leave out.
    pub(super) fn roll_back(&self, saved: &Saved) -> Performed<Vec<String>> {
        let named = self.named(saved);
        let is_data = |path: &Path| {
            named.mounted.contains(path) && self.home.join(path).symlink_metadata().is_ok()
        };
        let own = saved.iter().filter(|(path, _)| !is_data(Path::new(path)));
        write(own, &named, &self.home, &self.home)
    }

    /// Writes the saved files into the directory of a copy, and changes the paths in them from `original` to `dir`.
    /// Returns those that it had to leave out.
    pub(super) fn copy(
        &self,
        saved: &Saved,
        original: &Path,
        dir: &Path,
    ) -> Performed<Vec<String>> {
        write(saved.iter(), &self.named(saved), original, dir)
    }

    /// Follows includes and fstabs, in their `saved` version if there is one.
    fn named(&self, saved: &Saved) -> Named {
        let mut named = Named::default();
        let mut configs = vec![self.config.to_owned()];
        let mut included = BTreeSet::new();
        while let Some(text) = configs.pop() {
            for item in ConfigFile::parse(text.as_bytes()).items() {
                let value = item.value.to_string_lossy();
                let path = Path::new(item.value);
                match item.key {
                    "lxc.include" => {
                        for file in self.included_files(path, saved) {
                            named.all.extend(self.relative(&file));
                            if included.insert(file.clone()) {
                                configs.push(self.text(&file, saved));
                            }
                        }
                    }
                    "lxc.mount.fstab" => {
                        named.all.extend(self.relative(path));
                        let fstab = self.text(path, saved);
                        let lines = fstab
                            .lines()
                            .filter(|line| !line.trim_start().starts_with('#'));
                        named
                            .mounted
                            .extend(lines.flat_map(|line| self.paths_in(line)));
                    }
                    "lxc.mount.entry" => named.mounted.extend(self.paths_in(&value)),
                    _ => named.all.extend(self.paths_in(&value)),
                }
            }
        }
        let items = ConfigFile::parse(self.config.as_bytes()).expanded(Path::new("/"));
        let rootfs = Rootfs::of_items(&items).and_then(|rootfs| self.relative(&rootfs.path));
        named.elsewhere_in_snapshot = rootfs.into_iter().chain(["config".into()]).collect();
        named.all.extend(named.mounted.iter().cloned());
        let targets = named.mounted.iter().map(|path| self.target(path));
        let targets = Vec::from_iter(targets.filter_map(|path| self.relative(&path)));
        named.mounted.extend(targets);
        // What a mounted directory holds is the container's data, whatever names it.
        named.all.retain(|path| {
            !path
                .ancestors()
                .skip(1)
                .any(|dir| named.mounted.contains(dir))
                && !named
                    .elsewhere_in_snapshot
                    .iter()
                    .any(|dir| path.starts_with(dir))
        });
        named
    }

    /// Follows the operator's links: those in the container's directory itself, and above it.
    fn target(&self, relative: &Path) -> PathBuf {
        let is_own = |link: &Path| link.parent().is_some_and(|dir| self.home.starts_with(dir));
        resolve_where(&self.home.join(relative), &is_own)
    }

    /// `None` unless the path is below the container's directory.
    fn relative(&self, path: &Path) -> Option<PathBuf> {
        let real = (path.is_absolute()).then(|| resolve_outside(path, &self.home))?;
        let relative = real.strip_prefix(&self.home).ok()?;
        (!relative.as_os_str().is_empty()).then(|| relative.to_owned())
    }

    /// The words of a command or a mount entry that are paths below the container's directory.
    fn paths_in(&self, text: &str) -> Vec<PathBuf> {
        let words = text.split(|c: char| c.is_whitespace() || "=:,;\"'".contains(c));
        let words = words.map(|word| word.replace("\\040", " "));
        words
            .filter_map(|word| self.relative(Path::new(&word)))
            .collect()
    }

    /// The file itself, or the `.conf` files of a directory.
    fn included_files(&self, path: &Path, saved: &Saved) -> Vec<PathBuf> {
        let dir = resolve_outside(path, &self.home);
        let present = fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut files: Vec<_> = (present.map(|entry| entry.path()))
            .chain(saved.keys().map(|file| self.home.join(file)))
            .filter(|file| file.parent() == Some(&dir) && file.extension() == Some("conf".as_ref()))
            .collect();
        if path.is_absolute() && !dir.is_dir() {
            files.push(dir);
        }
        files
    }

    /// The text of an include or fstab, as liblxc would read it.
    fn text(&self, path: &Path, saved: &Saved) -> String {
        let relative = self.relative(path);
        match relative.and_then(|relative| saved.get(relative.to_str()?)) {
            Some(file) => file.text.clone(),
            None if path.is_file() => {
                let bytes = bounded_read::read(path, Limit::CONFIG).unwrap_or_default();
                String::from_utf8_lossy(&bytes).into_owned()
            }
            None => String::new(),
        }
    }
}

/// Release 0.2.1 also saved files that a container had named, so each must be `named` by the configuration.
fn write<'s>(
    files: impl Iterator<Item = (&'s String, &'s SavedFile)>,
    named: &Named,
    original: &Path,
    dir: &Path,
) -> Performed<Vec<String>> {
    let bytes = |path: &Path| path.as_os_str().as_encoded_bytes().to_vec();
    let mut left_out = Vec::new();
    for (path, file) in files {
        let path = Path::new(path);
        let text = with_path_moved(file.text.as_bytes(), &bytes(original), &bytes(dir));
        if !named.all.contains(path)
            || !confined::replace(dir, path, &text, file.mode & 0o777).map_err(|e| host(&e))?
        {
            left_out.push(shown(&dir.join(path)).to_string());
        }
    }
    Ok(left_out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    /// Returns a directory with `app` and `host`, and the configuration of `app`.
    fn container() -> (tempfile::TempDir, PathBuf, String) {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().canonicalize().unwrap().join("app");
        for at in ["rootfs/bin", "data", "conf.d", "hooks", "../host"] {
            fs::create_dir_all(home.join(at)).unwrap();
        }
        let spelled = |text: &str| text.replace("HOME", home.to_str().unwrap());
        for (name, text) in [
            ("fstab", "HOME/mounted data none bind 0 0\n"),
            ("hooks/stop", "#!/bin/sh\n"),
            ("hook.env", "A=1\n"),
            (
                "conf.d/a.conf",
                "lxc.mount.entry = HOME/app.conf a none bind\n",
            ),
            ("app.conf", "HOME/data/named-by-the-container\n"),
            ("data/named-by-the-container", "x"),
            ("rootfs/bin/init", "x"),
            ("../host/secret", "secret"),
        ] {
            fs::write(home.join(name), spelled(text)).unwrap();
        }
        fs::set_permissions(home.join("hooks/stop"), fs::Permissions::from_mode(0o4755)).unwrap();
        symlink("../../host/secret", home.join("data/log")).unwrap();
        for (link, target) in [
            ("link", "data/log"),
            ("own", "hook.env"),
            ("mounted", "data"),
        ] {
            symlink(target, home.join(link)).unwrap();
        }
        let config = spelled(
            "lxc.rootfs.path = btrfs:HOME/rootfs\nlxc.mount.fstab = HOME/fstab\nlxc.include = HOME/conf.d/\n\
             lxc.hook.stop = 'HOME/hooks/stop' --files=HOME/data/log,HOME/data/named-by-the-container,HOME/link HOME/own\nlxc.hook.start = HOME/rootfs/bin/init\n\
             # HOME/config\nlxc.hook.clone = HOME/none\n",
        );
        (dir, home, config)
    }

    #[test]
    fn a_copy_gets_the_files_that_the_configuration_names() {
        let (dir, home, config) = container();
        let own = OwnFiles::new(&home, &config);
        let (saved, mut lacks) = own.save().unwrap();
        assert_eq!(
            Vec::from_iter(saved.keys()),
            ["app.conf", "conf.d/a.conf", "fstab", "hooks/stop", "own"]
        );
        lacks.sort();
        let left_out = ["data", "hook.env", "link", "mounted"];
        assert_eq!(
            lacks,
            left_out.map(|path| home.join(path).display().to_string())
        );

        // The original's files are not needed.
        fs::remove_dir_all(&home).unwrap();
        let copy = dir.path().join("copy");
        fs::create_dir(&copy).unwrap();
        assert_eq!(own.copy(&saved, &home, &copy).unwrap(), [""; 0]);
        assert_eq!(
            fs::read_to_string(copy.join("fstab")).unwrap(),
            format!("{}/mounted data none bind 0 0\n", copy.display())
        );
        let hook = fs::metadata(copy.join("hooks/stop")).unwrap();
        assert_eq!(hook.mode() & 0o7777, 0o755);
    }

    #[test]
    fn a_rollback_writes_neither_data_nor_through_links_nor_unnamed_files() {
        let (_dir, home, config) = container();
        let own = OwnFiles::new(&home, &config);
        let (mut saved, _) = own.save().unwrap();
        for path in ["../host/out", "data/log", "unnamed"] {
            let text = "from an old snapshot".into();
            saved.insert(path.into(), SavedFile { mode: 0o644, text });
        }
        fs::remove_dir_all(home.join("hooks")).unwrap();
        symlink("../host", home.join("hooks")).unwrap();
        for changed in ["app.conf", "fstab"] {
            fs::write(home.join(changed), "later").unwrap();
        }

        let left_out = ["../host/out", "data/log", "hooks/stop", "unnamed"];
        assert_eq!(
            own.roll_back(&saved).unwrap(),
            left_out.map(|path| home.join(path).display().to_string())
        );
        let read = |path| fs::read_to_string(home.join(path)).unwrap();
        assert_eq!([read("app.conf"), read("data/log")], ["later", "secret"]);
        assert_eq!(read("fstab"), saved["fstab"].text);
        assert_eq!(fs::read_dir(home.join("../host")).unwrap().count(), 1);

        // The container cannot start without a file that it mounts.
        fs::remove_file(home.join("app.conf")).unwrap();
        own.roll_back(&saved).unwrap();
        assert_eq!(read("app.conf"), saved["app.conf"].text);
    }
}
