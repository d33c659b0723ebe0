//! Included files: liblxc replaces each `lxc.include` by the lines of the files
//! that it names.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use crate::config_file::{ConfigFile, Sort};

/// The deepest nesting of includes.
pub(crate) const MAX_DEPTH: usize = 32;
/// How many includes one configuration may have in all. A file counts each time it is included.
pub(crate) const MAX_INCLUDES: usize = 10_000;

/// An item as liblxc reads it, see [`ConfigFile::expanded`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expanded {
    /// The included file that contains it; `None` for the file itself.
    pub file: Option<PathBuf>,
    /// Number of the line, from 1.
    pub line: usize,
    /// The key.
    pub key: String,
    /// The value, without surrounding blanks and without one pair of quotes.
    pub value: OsString,
}

impl Expanded {
    /// The item as a line of a configuration.
    pub(crate) fn to_line(&self) -> Vec<u8> {
        [self.key.as_bytes(), b" = ", self.value.as_bytes()].concat()
    }
}

/// What takes the place of an included path, see [`ConfigFile::expanded_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Substitute {
    /// A file with this text.
    File(Vec<u8>),
    /// A directory with these files, which are substituted in turn or read.
    Directory(Vec<PathBuf>),
}

type Substitutes<'a> = &'a dyn Fn(&Path) -> Option<Substitute>;

impl ConfigFile {
    /// All items in the order in which liblxc reads them, with included files
    /// in the place of the include. Included paths are resolved below `root`,
    /// which is `/` on the machine that uses the file. A file that cannot be
    /// read, or is beyond the limits for includes, is left out;
    /// [`ConfigFile::check`] reports it.
    #[must_use]
    pub fn expanded(&self, root: &Path) -> Vec<Expanded> {
        self.expand(root, &|_| None).0
    }

    /// Like [`expanded`](Self::expanded) and [`included_files`](Self::included_files) on this machine, for a
    /// configuration whose files are not in their place: `substitute` gets each included path, and may supply its content.
    #[must_use]
    pub fn expanded_with(
        &self,
        substitute: &dyn Fn(&Path) -> Option<Substitute>,
    ) -> (Vec<Expanded>, Vec<PathBuf>) {
        self.expand(Path::new("/"), substitute)
    }

    fn expand(&self, root: &Path, substitute: Substitutes<'_>) -> (Vec<Expanded>, Vec<PathBuf>) {
        let (mut items, mut files) = (Vec::new(), Vec::new());
        walk_with(self, root, substitute, &mut |at, step| {
            if let (Step::File, Some(file)) = (&step, at.file) {
                files.push(file.to_owned());
            }
            if let Step::Item { key, value } = step {
                items.push(Expanded {
                    file: at.file.map(Path::to_owned),
                    line: at.line,
                    key: key.to_owned(),
                    value: value.to_owned(),
                });
            }
        });
        (items, files)
    }

    /// The files that it includes, in the order in which liblxc reads them.
    #[must_use]
    pub fn included_files(&self, root: &Path) -> Vec<PathBuf> {
        self.expand(root, &|_| None).1
    }
}

/// Where a step is.
#[derive(Clone, Copy)]
pub(crate) struct At<'a> {
    pub(crate) file: Option<&'a Path>,
    pub(crate) line: usize,
}

/// The next part that liblxc reads.
pub(crate) enum Step<'a> {
    /// The beginning of an included file.
    File,
    Item {
        key: &'a str,
        value: &'a OsStr,
    },
    /// An item whose key contains a blank or is not UTF-8.
    Odd {
        key: &'a [u8],
        value: &'a [u8],
    },
    /// Not an item, and not ignored either.
    Broken(&'a [u8]),
    /// An include of an unreadable file: the path as written, and where that
    /// is.
    Missing {
        key: &'a str,
        path: PathBuf,
        why: io::Error,
    },
    /// An include beyond the limits. No further one is followed.
    Excess {
        key: &'a str,
    },
    /// An include of a file that is being read already.
    Loop {
        key: &'a str,
        path: PathBuf,
    },
}

pub(crate) fn walk(config: &ConfigFile, root: &Path, visit: &mut dyn FnMut(At<'_>, Step<'_>)) {
    walk_with(config, root, &|_| None, visit);
}

fn walk_with(
    config: &ConfigFile,
    root: &Path,
    substitute: Substitutes<'_>,
    visit: &mut dyn FnMut(At<'_>, Step<'_>),
) {
    Walk {
        root,
        substitute,
        open: Vec::new(),
        seen: HashSet::new(),
        looped: false,
        includes: 0,
        bytes: 0,
        exhausted: false,
        visit,
    }
    .file(config, None);
}

struct Walk<'a> {
    root: &'a Path,
    substitute: Substitutes<'a>,
    /// The files that are being read, as canonical paths.
    open: Vec<PathBuf>,
    seen: HashSet<PathBuf>,
    /// After a loop no file is read again, because the ways through it can be exponentially many.
    looped: bool,
    includes: usize,
    bytes: u64,
    exhausted: bool,
    visit: &'a mut dyn FnMut(At<'_>, Step<'_>),
}

impl Walk<'_> {
    fn file(&mut self, config: &ConfigFile, file: Option<&Path>) {
        for (line, text) in (1..).zip(&config.lines) {
            let at = At { file, line };
            match (text.sort(), text.item()) {
                (Sort::Nothing | Sort::Foreign, _) => {}
                (Sort::Broken, _) => (self.visit)(at, Step::Broken(text.text())),
                (Sort::Item, None) => {
                    let (key, value) = text.odd();
                    (self.visit)(at, Step::Odd { key, value });
                }
                (Sort::Item, Some((key, value))) => {
                    (self.visit)(at, Step::Item { key, value });
                    if key == "lxc.include" && !value.is_empty() && !self.exhausted {
                        self.include(at, key, value);
                    }
                }
            }
        }
    }

    fn include(&mut self, at: At<'_>, key: &str, value: &OsStr) {
        let path = below(self.root, Path::new(value));
        let missing = |why| Step::Missing {
            key,
            path: path.clone(),
            why,
        };
        let is_dir = value.as_bytes().ends_with(b"/") || path.is_dir();
        let files = match (self.substitute)(&path) {
            Some(Substitute::Directory(files)) => Ok(files),
            None if is_dir => files(&path),
            Some(Substitute::File(_)) | None => Ok(vec![path.clone()]),
        };
        let files = match files {
            Ok(files) => files,
            Err(why) => return (self.visit)(at, missing(why)),
        };
        for file in files {
            if self.exhausted {
                return;
            }
            self.includes += 1;
            if self.includes > MAX_INCLUDES
                || self.open.len() >= MAX_DEPTH
                || self.bytes > Limit::CONFIG.bytes()
            {
                self.exhausted = true;
                (self.visit)(at, Step::Excess { key });
            } else if let Err(why) = self.include_file(at, key, &file) {
                let path = file;
                (self.visit)(at, Step::Missing { key, path, why });
            }
        }
    }

    fn include_file(&mut self, at: At<'_>, key: &str, file: &Path) -> io::Result<()> {
        let (real, text) = match (self.substitute)(file) {
            Some(Substitute::File(text)) => (file.to_owned(), Some(text)),
            _ => (file.canonicalize()?, None),
        };
        let is_new = self.seen.insert(real.clone());
        if self.looped && !is_new {
            return Ok(());
        }
        if self.open.contains(&real) {
            self.looped = true;
            let path = file.to_owned();
            (self.visit)(at, Step::Loop { key, path });
            return Ok(());
        }
        let text = text.map_or_else(|| regular(&real), Ok)?;
        self.bytes += text.len() as u64;
        let file = Some(file);
        (self.visit)(At { file, line: 0 }, Step::File);
        self.open.push(real);
        self.file(&ConfigFile::parse(&text), file);
        self.open.pop();
        Ok(())
    }
}

/// A path of another machine, below the directory that contains its files. On
/// this machine liblxc resolves relative paths from the current directory.
fn below(root: &Path, path: &Path) -> PathBuf {
    if root == Path::new("/") {
        return path.to_owned();
    }
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Reads a regular file; other files could block the reader.
fn regular(file: &Path) -> io::Result<Vec<u8>> {
    match fs::metadata(file)? {
        _ if file == Path::new("/dev/null") => Ok(Vec::new()),
        meta if meta.is_file() => bounded_read::read(file, Limit::CONFIG),
        _ => Err(io::Error::other("it is no regular file")),
    }
}

/// The `.conf` files of a directory, in the same order as liblxc; an empty list
/// if it does not exist.
pub(crate) fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut files = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        if name.len() >= 6 && name.as_bytes().ends_with(b".conf") {
            files.push(dir.join(name));
        }
    }
    Ok(files)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn includes_are_expanded_in_place_and_an_include_cycle_terminates() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        write("etc/a.conf", "lxc.uts.name = a\nlxc.include = /etc/site/\n");
        write(
            "etc/site/b.conf",
            "lxc.uts.name = b\nlxc.include = /etc/a.conf\n",
        );
        write("etc/site/none", "lxc.uts.name = none\n");
        write("etc/site/.conf", "lxc.uts.name = none\n");
        let text = b"lxc.include = \"/etc/a.conf\"\nlxc.include = /no/dir/\nlxc.uts.name = own\n";
        let file = ConfigFile::parse(text);
        let names: Vec<_> = file
            .expanded(root.path())
            .into_iter()
            .filter(|item| item.key == "lxc.uts.name")
            .map(|item| (item.file.is_some(), item.line, item.value))
            .collect();
        assert_eq!(
            names,
            [
                (true, 1, "a".into()),
                (true, 1, "b".into()),
                (false, 3, "own".into())
            ]
        );
        let files = file.included_files(root.path());
        assert!(files[0].ends_with("etc/a.conf") && files[1].ends_with("etc/site/b.conf"));
        assert_eq!(files.len(), 2);
    }
}
