//! Finds the file of a module, and the modules that must be loaded before it.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use super::{modinfo, sysfs};
use crate::error::{Error, ErrorKind, Result};

/// For comparing names of modules: with `_` instead of `-`, as in the kernel.
pub(crate) fn normal(name: &str) -> String {
    name.replace('-', "_")
}

/// The module's name from its file name; `None` if it is not a module.
pub(super) fn name_of(file: &str) -> Option<String> {
    let name = file.rsplit('/').next()?;
    let stem = [".ko", ".ko.xz", ".ko.zst", ".ko.gz"]
        .iter()
        .find_map(|extension| name.strip_suffix(extension))?;
    Some(normal(stem))
}

/// Modules that should also be loaded if possible. For example, DRBD 9 names `handshake`, and hangs
/// in its first connection if that is loaded only then.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SoftDependencies {
    /// Loaded before the module.
    pub(crate) before: Vec<String>,
    /// To be loaded after it.
    pub(crate) after: Vec<String>,
}

impl SoftDependencies {
    /// Adds the modules from a text `pre: NAME ... post: NAME ...`.
    pub(crate) fn add(&mut self, text: &str) {
        let mut list = None;
        for word in text.split_whitespace() {
            match word {
                "pre:" => list = Some(&mut self.before),
                "post:" => list = Some(&mut self.after),
                name => list.iter_mut().for_each(|list| list.push(normal(name))),
            }
        }
    }
}

/// The modules of one kernel: the directory `/lib/modules/RELEASE`.
pub(crate) struct Index {
    root: PathBuf,
    /// From `modules.dep`: file and files it depends on, as written there.
    modules: HashMap<String, (String, Vec<String>)>,
    /// Whether `modules.dep` was there.
    indexed: bool,
}

impl Index {
    /// Reads the index, or the names of all files if there is no index.
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let path = root.join("modules.dep");
        match bounded_read::read_to_string(&path, Limit::KERNEL) {
            Ok(text) => Ok(Self {
                root: root.into(),
                modules: parse(&text),
                indexed: true,
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut modules = HashMap::new();
                walk(root, root, &mut modules);
                Ok(Self {
                    root: root.into(),
                    modules,
                    indexed: false,
                })
            }
            Err(error) => Err(Error::path("read", &path)(error)),
        }
    }

    /// Whether it is part of the kernel image.
    pub(crate) fn is_builtin(&self, name: &str) -> bool {
        bounded_read::read_to_string(self.root.join("modules.builtin"), Limit::KERNEL).is_ok_and(
            |text| {
                text.lines()
                    .any(|line| name_of(line).as_deref() == Some(name))
            },
        )
    }

    /// Soft dependencies of a module: from `modules.softdep`, or without an index from the module
    /// itself.
    pub(crate) fn soft_dependencies(&self, name: &str) -> SoftDependencies {
        let mut found = SoftDependencies::default();
        if self.indexed {
            let text =
                bounded_read::read_to_string(self.root.join("modules.softdep"), Limit::KERNEL)
                    .unwrap_or_default();
            for line in text.lines() {
                let rest = line.strip_prefix("softdep ").unwrap_or_default();
                if let Some((module, what)) = rest.trim_start().split_once(' ')
                    && normal(module) == name
                {
                    found.add(what);
                }
            }
        } else if let Some((file, _)) = self.modules.get(name)
            && let Ok(bytes) = bounded_read::read(self.root.join(file), Limit::KERNEL)
        {
            for value in modinfo::values(&bytes, "softdep").unwrap_or_default() {
                found.add(&String::from_utf8_lossy(value));
            }
        }
        found
    }

    /// The files to load for a module in the right order; the module itself is last. `None` if
    /// there is no such module.
    pub(crate) fn files(&self, name: &str) -> Result<Option<Vec<PathBuf>>> {
        let mut files = Vec::new();
        if !self.add(name, &mut files, 0)? {
            return Ok(None);
        }
        Ok(Some(files))
    }

    fn add(&self, name: &str, files: &mut Vec<PathBuf>, depth: usize) -> Result<bool> {
        let Some((file, dependencies)) = self.modules.get(name) else {
            return Ok(false);
        };
        let path = self.root.join(file);
        if files.contains(&path) {
            return Ok(true);
        }
        if depth > 64 {
            let text = "its dependencies form a loop";
            return Err(Error::message(
                ErrorKind::Malformed,
                "resolve module",
                name,
                text,
            ));
        }
        if self.indexed {
            // Direct and indirect dependencies; the last one is needed first.
            for dependency in dependencies.iter().rev() {
                let path = self.root.join(dependency);
                if !files.contains(&path) {
                    files.push(path);
                }
            }
        } else {
            for dependency in depends(&path)? {
                if !self.add(&dependency, files, depth + 1)?
                    && !self.is_builtin(&dependency)
                    && !sysfs::runs(&dependency)
                {
                    let text = format!("it needs {dependency}, which is not there");
                    let op = "resolve module";
                    return Err(Error::message(ErrorKind::ModuleNotFound, op, name, text));
                }
            }
        }
        files.push(path);
        Ok(true)
    }
}

/// The dependencies that a module's file names.
fn depends(path: &Path) -> Result<Vec<String>> {
    const OP: &str = "read dependencies of";
    let bytes = bounded_read::read(path, Limit::KERNEL).map_err(Error::path(OP, path))?;
    let Some(values) = modinfo::values(&bytes, "depends") else {
        let text = "compressed, or not an ELF file; run depmod to make an index";
        let shown = path.display().to_string();
        return Err(Error::message(ErrorKind::Unsupported, OP, shown, text));
    };
    let names = values.iter().flat_map(|value| value.split(|&b| b == b','));
    Ok(names
        .filter(|name| !name.is_empty())
        .map(|name| normal(&String::from_utf8_lossy(name)))
        .collect())
}

/// `modules.dep`: `FILE: DEPENDENCY DEPENDENCY ...`.
pub(crate) fn parse(text: &str) -> HashMap<String, (String, Vec<String>)> {
    let mut modules = HashMap::new();
    for line in text.lines() {
        let Some((file, dependencies)) = line.split_once(':') else {
            continue;
        };
        let Some(name) = name_of(file) else { continue };
        let dependencies = dependencies.split_whitespace().map(str::to_owned).collect();
        modules.insert(name, (file.to_owned(), dependencies));
    }
    modules
}

/// Finds module files. Directories that cannot be read are skipped; modules in them are then
/// reported as not found, with the searched directory.
fn walk(root: &Path, dir: &Path, modules: &mut HashMap<String, (String, Vec<String>)>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        // Does not follow links: `build` and `source` lead to the kernel's source.
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        if kind.is_dir() {
            walk(root, &path, modules);
        } else if let Some(relative) = path.strip_prefix(root).ok().and_then(Path::to_str)
            && let Some(name) = name_of(relative)
        {
            modules.insert(name, (relative.to_owned(), Vec::new()));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn module_files_are_listed_with_dependencies_first() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(
            dir.path().join("modules.dep"),
            "kernel/a/drbd.ko.xz: kernel/b/lru_cache.ko kernel/b/libcrc32c.ko kernel/c/crc-t.ko\n\
             kernel/b/lru_cache.ko:\nkernel/c/crc-t.ko:\nnot a line\n",
        )
        .unwrap();
        fs::write(
            dir.path().join("modules.builtin"),
            "kernel/fs/btrfs/btrfs.ko\n",
        )
        .unwrap();
        let index = Index::open(dir.path()).unwrap();
        let files = index.files("drbd").unwrap().unwrap();
        let names: Vec<_> = files
            .iter()
            .map(|f| f.file_name().unwrap().to_str().unwrap())
            .collect();
        assert_eq!(
            names,
            ["crc-t.ko", "libcrc32c.ko", "lru_cache.ko", "drbd.ko.xz"]
        );
        assert_eq!(index.files("crc_t").unwrap().unwrap().len(), 1);
        assert_eq!(index.files("none").unwrap(), None);
        assert!(index.is_builtin("btrfs") && !index.is_builtin("drbd"));
    }

    #[test]
    fn soft_dependencies_are_parsed_into_pre_and_post_lists() {
        let dir = tempfile::tempdir().unwrap();
        let index = |text: &str| {
            fs::write(dir.path().join("modules.dep"), "x/drbd.ko:\n").unwrap();
            fs::write(dir.path().join("modules.softdep"), text).unwrap();
            Index::open(dir.path()).unwrap().soft_dependencies("drbd")
        };
        let found = index(
            "# Soft dependencies\nsoftdep cifs gcm\nsoftdep drbd pre: a-b c post: handshake\n\
             softdep drbd_x post: y\nsoftdep drbd post: z\nsoftdep drbd\n",
        );
        assert_eq!(found.before, ["a_b", "c"]);
        assert_eq!(found.after, ["handshake", "z"]);
        assert_eq!(index("softdep drbd gcm\n"), SoftDependencies::default());
    }

    #[test]
    fn without_modules_dep_a_module_is_searched_by_file_name() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("kernel/x")).unwrap();
        fs::write(dir.path().join("kernel/x/a-b.ko"), "not elf").unwrap();
        let index = Index::open(dir.path()).unwrap();
        assert_eq!(
            index.files("a_b").unwrap_err().kind(),
            ErrorKind::Unsupported
        );
        assert_eq!(index.files("none").unwrap(), None);
        let empty = Index::open(Path::new("/nonexistent")).unwrap();
        assert_eq!(empty.files("drbd").unwrap(), None);
    }
}
