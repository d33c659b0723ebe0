//! Checks the lines of a configuration with liblxc.
//!
//! [`ConfigChecker`] passes every line to the liblxc of this machine, so that no second table can differ
//! from it. Without liblxc, the table of [`RECORDED`] is used, which only knows keys.

use std::ffi::{CString, OsStr};
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use crate::config_file::ConfigFile;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::include::{MAX_DEPTH, MAX_INCLUDES, Step, walk};
use crate::keys::{
    FACILITIES, FAMILIES, KEYS, NAMESPACES, NET, RECORDED, by_table, is_part_of, network_part,
};
use crate::legacy::{Legacy, New, Numbers, PARTS, is_removed, renamed};
use crate::path::{self, LxcPath};
use crate::sys::{Library, Object, Version};

/// An error in a configuration file: something that liblxc rejects.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Finding {
    /// The included file that contains it; `None` for the file itself.
    pub file: Option<PathBuf>,
    /// Number of the line, from 1.
    pub line: usize,
    /// The key as written, or the line if it is not an item.
    pub key: String,
    /// Its problem.
    pub problem: Problem,
}

/// The problem in a line. The container cannot be loaded with it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Problem {
    /// A key from before liblxc 3.0, and its new name.
    #[non_exhaustive]
    Renamed {
        /// The key to write instead.
        now: String,
    },
    /// A network from before liblxc 3.0, which needs a number now.
    Unnumbered,
    /// A key of an earlier release without a replacement.
    Removed,
    /// Unknown to this liblxc, but similar to a known key.
    #[non_exhaustive]
    Misspelt {
        /// The key that was probably meant.
        meant: String,
    },
    /// No key of this liblxc.
    Unknown,
    /// A known key with a value that liblxc rejects.
    #[non_exhaustive]
    Value {
        /// The value.
        value: String,
    },
    /// Begins with `lxc.` and has no `=`.
    NotAnItem,
    /// An include of a file that cannot be read.
    #[non_exhaustive]
    IncludeMissing {
        /// Where it was looked for.
        path: PathBuf,
        /// Why it cannot be read.
        why: String,
    },
    /// An include of a file that includes this one: liblxc would read without end.
    #[non_exhaustive]
    IncludeLoop {
        /// The file.
        path: PathBuf,
    },
    /// Includes are nested too deeply, or are too many or too large. The rest is not checked.
    IncludeLimit,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(f, "{} ", file.display())?;
        }
        let text = format!("{} {}", self.key, self.problem);
        write!(f, "line {}: {}", self.line, bounded_read::excerpt(&text))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renamed { now } => write!(f, "is called {now} since liblxc 3.0"),
            Self::Unnumbered => {
                f.write_str("is called lxc.net.NUMBER since liblxc 3.0, and it is not clear which network this is")
            }
            Self::Removed => f.write_str("is gone and has no successor"),
            Self::Misspelt { meant } => write!(f, "is no key; {meant} is"),
            Self::Unknown => f.write_str("is no key of this liblxc"),
            Self::Value { value } => write!(f, "cannot be {value:?}"),
            Self::NotAnItem => f.write_str("is neither an item nor a comment"),
            Self::IncludeMissing { path, why } => {
                write!(f, "names {}, which cannot be read: {why}", path.display())
            }
            Self::IncludeLimit => write!(
                f,
                "exceeds the limit of {MAX_DEPTH} levels, {MAX_INCLUDES} files or {} of includes",
                Limit::CONFIG
            ),
            Self::IncludeLoop { path } => {
                write!(f, "names {}, which leads back here", path.display())
            }
        }
    }
}

/// Finds the lines of a configuration that liblxc rejects.
///
/// ```
/// use lxc_rs::{ConfigFile, ConfigChecker, Problem};
///
/// let checker = ConfigChecker::of_this_machine();
/// let file = ConfigFile::parse(b"lxc.uts.name = web\nlxc.rootfs.pth = btrfs:/x\n");
/// let [finding] = &file.check_by(&checker)[..] else { unreachable!() };
/// assert!(matches!(&finding.problem, Problem::Misspelt { meant, .. } if meant == "lxc.rootfs.path"));
/// ```
#[derive(Clone, Debug)]
pub struct ConfigChecker {
    library: Option<Library>,
    root: PathBuf,
}

impl ConfigChecker {
    /// The liblxc of an lxcpath.
    #[must_use]
    pub fn of(lxcpath: &LxcPath) -> Self {
        Self {
            library: Some(lxcpath.library().clone()),
            root: PathBuf::from("/"),
        }
    }

    /// Uses the liblxc that is loaded.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`] without liblxc, or with one before 4.0.5.
    pub fn loaded() -> Result<Self> {
        Ok(Self {
            library: Some(path::library()?),
            root: PathBuf::from("/"),
        })
    }

    /// Uses a table of the keys of liblxc 5.0.2, without checking values.
    #[must_use]
    pub fn recorded() -> Self {
        Self {
            library: None,
            root: PathBuf::from("/"),
        }
    }

    /// [`ConfigChecker::loaded`] if possible, otherwise [`ConfigChecker::recorded`].
    #[must_use]
    pub fn of_this_machine() -> Self {
        Self::loaded().unwrap_or_else(|_| Self::recorded())
    }

    /// Looks for included files below this directory, which contains the files of another machine
    /// as they are under `/` there.
    #[must_use]
    pub fn below(mut self, root: impl Into<PathBuf>) -> Self {
        self.root = root.into();
        self
    }

    /// The directory under which included files are looked for.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The liblxc release that the result is for.
    #[must_use]
    pub fn version(&self) -> Version {
        self.library
            .as_ref()
            .map_or(RECORDED, |library| library.version)
    }

    /// Whether values are checked as well, which needs liblxc.
    #[must_use]
    pub fn checks_values(&self) -> bool {
        self.library.is_some()
    }

    pub(crate) fn findings(&self, config: &ConfigFile) -> Vec<Finding> {
        let numbers = Numbers::of(config, &self.root);
        let mut bench = Bench::new(self.library.as_ref());
        let mut findings = Vec::new();
        let mut at_network = 0;
        walk(config, &self.root, &mut |at, step| {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let (key, problem) = match step {
                Step::File => return,
                Step::Item { key, value } => {
                    let now = Legacy::parse(key).map(|_| {
                        at_network += 1;
                        numbers.now(at_network - 1)
                    });
                    match bench.problem(key, value, now) {
                        Some(problem) => (key.to_owned(), problem),
                        None => return,
                    }
                }
                // Some settings accept anything after them.
                Step::Odd { key, value } if bench.takes(key, value) => return,
                Step::Odd { key, .. } => (text(key), Problem::Unknown),
                Step::Broken(line) => (text(line), Problem::NotAnItem),
                Step::Missing { key, path, why } => {
                    let why = why.to_string();
                    (key.to_owned(), Problem::IncludeMissing { path, why })
                }
                Step::Excess { key } => (key.to_owned(), Problem::IncludeLimit),
                Step::Loop { key, path } => (key.to_owned(), Problem::IncludeLoop { path }),
            };
            findings.push(Finding {
                file: at.file.map(Path::to_owned),
                line: at.line,
                key,
                problem,
            });
        });
        findings
    }
}

impl ConfigFile {
    /// Finds the lines that liblxc rejects, in the order in which it reads them. With any of them
    /// the container cannot be loaded. Included files are checked too.
    ///
    /// Uses the loaded liblxc, so the result is empty exactly if it loads the file on this machine.
    /// Two settings have an effect when liblxc reads them (`lxc.log.file` creates a file,
    /// `lxc.log.syslog` opens the system log), so they are checked without liblxc, and the log file
    /// is not created.
    #[must_use]
    pub fn check(&self, lxcpath: &LxcPath) -> Vec<Finding> {
        self.check_by(&ConfigChecker::of(lxcpath))
    }

    /// As [`ConfigFile::check`] with another checker: without liblxc, or for files of another
    /// machine.
    #[must_use]
    pub fn check_by(&self, checker: &ConfigChecker) -> Vec<Finding> {
        checker.findings(self)
    }
}

/// A configuration in memory that gets a file line by line.
struct Bench<'a> {
    library: Option<&'a Library>,
    object: Option<Object>,
    known: Vec<String>,
}

impl<'a> Bench<'a> {
    fn new(library: Option<&'a Library>) -> Self {
        // No container is defined there, and none can be created.
        let open = |library: &Library| Object::open(library.clone(), c".lxc-rs-check", c"/proc");
        let object = library.and_then(open);
        let listed = object.as_ref().and_then(|object| object.keys(None));
        let known = match &listed {
            Some(listed) => String::from_utf8_lossy(listed)
                .lines()
                .map(str::to_owned)
                .collect(),
            None => KEYS.iter().map(|key| (*key).to_owned()).collect(),
        };
        Self {
            library: library.filter(|_| object.is_some()),
            object,
            known,
        }
    }

    /// `now` is the new name for the line of an old network, if it is one.
    fn problem(&mut self, key: &str, value: &OsStr, now: Option<New>) -> Option<Problem> {
        if self.takes(key.as_bytes(), value.as_bytes()) {
            return None;
        }
        if self.knows(key) {
            let value = value.to_string_lossy().into_owned();
            return Some(Problem::Value { value });
        }
        Some(match now {
            Some(New::Key(now)) if key.starts_with("lxc.network") => Problem::Renamed { now },
            Some(New::Key(meant)) => Problem::Misspelt { meant },
            Some(New::Undecided) => Problem::Unnumbered,
            Some(New::None) | None => match renamed(key) {
                Some(now) => Problem::Renamed { now },
                None if is_removed(key) => Problem::Removed,
                None => match nearest(key, &self.known) {
                    Some(meant) => Problem::Misspelt { meant },
                    None => Problem::Unknown,
                },
            },
        })
    }

    /// Whether liblxc continues after this item.
    fn takes(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Some(object) = &self.object else {
            return str::from_utf8(key).is_ok_and(|key| by_table(key, value.is_empty()));
        };
        match key {
            // The caller reads the included files.
            b"lxc.include" => true,
            // These would have an effect on this machine and process.
            b"lxc.log.file" => true,
            b"lxc.log.syslog" => {
                let mut names = FACILITIES.iter();
                value.is_empty() || names.any(|name| value.eq_ignore_ascii_case(name.as_bytes()))
            }
            _ => match (CString::new(key), CString::new(value)) {
                (Ok(key), Ok(value)) => object.set_config_item(&key, &value),
                _ => false,
            },
        }
    }

    /// Whether liblxc knows the key, whatever the value.
    fn knows(&self, key: &str) -> bool {
        let exact =
            |library: &&Library| CString::new(key).is_ok_and(|key| library.knows_item(&key));
        if key.ends_with('.') {
            return false;
        }
        if self.library.as_ref().is_some_and(exact) {
            return true;
        }
        if let Some(namespace) = key.strip_prefix("lxc.namespace.share.") {
            return NAMESPACES.contains(&namespace);
        }
        let has = |key: &str| self.known.iter().any(|known| known == key);
        match key.strip_prefix("lxc.net.").map(network_part) {
            Some(part) => part.is_some(),
            None => {
                has(key)
                    || FAMILIES
                        .iter()
                        .any(|family| has(family) && is_part_of(key, family))
            }
        }
    }
}

/// The most similar key, if it differs only by a few letters.
fn nearest(key: &str, known: &[String]) -> Option<String> {
    let parts: Vec<&str> = key.split('.').collect();
    let mut candidates: Vec<String> = known.to_vec();
    // With the number that is written there, or the first one.
    let number = parts.get(2).filter(|part| part.parse::<u32>().is_ok());
    for part in NET {
        candidates.push(format!("lxc.net.{}.{part}", number.unwrap_or(&"0")));
    }
    // An old short form from before 3.0.
    if let Some(number) = number
        && parts.get(1) == Some(&"net")
        && let Some((_, now)) = PARTS.iter().find(|(old, _)| parts[3..].join(".") == *old)
    {
        return Some(format!("lxc.net.{number}.{now}"));
    }
    // No key is nearly this long, and comparing takes quadratic time.
    if key.len() > 256 {
        return None;
    }
    let (distance, best) = candidates
        .into_iter()
        .map(|candidate| (strsim::levenshtein(key, &candidate), candidate))
        .min()?;
    (distance <= 2 + key.len() / 10).then_some(best)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;
    use crate::legacy::{REMOVED, RENAMED};
    use crate::sys::tests::skip;

    #[test]
    fn valid_lines_pass_and_renamed_or_misspelt_keys_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let store = LxcPath::new(dir.path()).unwrap();
        let findings = |text: &str| -> Vec<(usize, Problem)> {
            let findings = ConfigFile::parse(text.as_bytes()).check(&store);
            findings
                .into_iter()
                .map(|finding| (finding.line, finding.problem))
                .collect()
        };
        let renamed = |now: &str| Problem::Renamed {
            now: now.to_owned(),
        };
        let misspelt = |meant: &str| Problem::Misspelt {
            meant: meant.to_owned(),
        };
        for right in [
            "lxc.uts.name = x",
            "lxc.net.0.type = veth",
            "lxc.net.3.ipv4.address = 10.0.0.1/24",
            "lxc.mount.auto = proc",
            "lxc.include = /dev/null",
            "lxcfoo = 1",
            "uts.name = x\nhello",
            "lxc.cgroup2.pids.max = 5",
            "# lxc.network = x",
            "",
        ] {
            assert_eq!(findings(right), [], "{right}");
        }
        assert_eq!(
            findings("\nlxc.network.type = veth"),
            [(2, renamed("lxc.net.0.type"))]
        );
        assert_eq!(
            findings("lxc.network.2.ipv4 = x"),
            [(1, renamed("lxc.net.2.ipv4.address"))]
        );
        assert_eq!(findings("lxc.utsname = x"), [(1, renamed("lxc.uts.name"))]);
        assert_eq!(
            findings("lxc.limit.nofile = 9"),
            [(1, renamed("lxc.prlimit.nofile"))]
        );
        assert_eq!(findings("lxc.pivotdir = x"), [(1, Problem::Removed)]);
        assert_eq!(
            findings("lxc.betwork.type = veth"),
            [(1, misspelt("lxc.net.0.type"))]
        );
        assert_eq!(
            findings("lxc.net.0.tpye = veth"),
            [(1, misspelt("lxc.net.0.type"))]
        );
        assert_eq!(
            findings("lxc.rootfs.pth = x"),
            [(1, misspelt("lxc.rootfs.path"))]
        );
        assert_eq!(
            findings("lxc.nothing.like.any.key = x"),
            [(1, Problem::Unknown)]
        );
        assert_eq!(findings("lxc.uts.name x\n"), [(1, Problem::NotAnItem)]);
        let file =
            ConfigFile::parse(b"lxc.uts.name = x\n# y\nuts.name = x\n\nhello \r\n\0lxc.tty = 1\n");
        assert_eq!(
            file.passed_over().collect::<Vec<_>>(),
            [
                (3, "uts.name = x".into()),
                (5, "hello".into()),
                (6, "\0lxc.tty = 1".into())
            ]
        );
        for (text, right) in [
            ("lxc.network.link = br0", Problem::Unnumbered),
            (
                "lxc.net.0.ipv4 = 10.0.0.1/24",
                misspelt("lxc.net.0.ipv4.address"),
            ),
            ("lxc.hook = x", Problem::Value { value: "x".into() }),
            (
                "lxc.tty.max = 4 # four",
                Problem::Value {
                    value: "4 # four".into(),
                },
            ),
            (
                "lxc.start.auto = yes",
                Problem::Value {
                    value: "yes".into(),
                },
            ),
            ("lxc.uts.name x = y", Problem::Unknown),
        ] {
            assert_eq!(findings(text), [(1, right)], "{text}");
        }
        let two = "lxc.network.type = veth\nlxc.network.type = macvlan\nlxc.network.link = x";
        assert_eq!(findings(two)[2], (3, renamed("lxc.net.1.link")));
        let text = ConfigFile::parse(b"lxc.utsname = x").check(&store)[0].to_string();
        assert_eq!(
            text,
            "line 1: lxc.utsname is called lxc.uts.name since liblxc 3.0"
        );
    }

    fn library() -> Library {
        path::library().unwrap()
    }

    #[test]
    fn the_recorded_key_tables_match_liblxc() {
        let library = library();
        if library.version != RECORDED {
            skip(&format!(
                "the tables are of {RECORDED}, and this is {}",
                library.version
            ));
            return;
        }
        let bench = Bench::new(Some(&library));
        let mut known = bench.known.clone();
        known.sort();
        assert_eq!(known, KEYS);
        let object = bench.object.unwrap();
        let set = |key: &str, value: &str| {
            object.set_config_item(&CString::new(key).unwrap(), &CString::new(value).unwrap())
        };
        let mut parts = std::collections::BTreeSet::new();
        for kind in ["veth", "macvlan", "ipvlan", "vlan", "phys", "empty", "none"] {
            assert!(set("lxc.net.0.type", kind), "{kind}");
            let keys = object.keys(Some(c"lxc.net.0")).unwrap();
            parts.extend(String::from_utf8(keys).unwrap().lines().map(str::to_owned));
        }
        let unknown: Vec<_> = parts
            .iter()
            .filter(|part| !NET.contains(&part.as_str()))
            .collect();
        assert_eq!(unknown, Vec::<&String>::new());
        for part in NET {
            let kind = part.split('.').next().unwrap();
            set(
                "lxc.net.0.type",
                if part.contains("vlan.") { kind } else { "veth" },
            );
            assert!(set(&format!("lxc.net.0.{part}"), ""), "{part}");
        }
        for other in ["phys", "ipv4", "veth", "types", "vlan"] {
            assert!(
                !set(&format!("lxc.net.0.{other}"), "") && !NET.contains(&other),
                "{other}"
            );
        }
        for namespace in NAMESPACES {
            assert!(
                set(&format!("lxc.namespace.share.{namespace}"), "1"),
                "{namespace}"
            );
        }
        for facility in FACILITIES {
            assert!(set("lxc.log.syslog", facility), "{facility}");
        }
        assert!(!set("lxc.log.syslog", "user"));
    }

    /// Files with one item, right and wrong, for each current and former key.
    fn files(dir: &Path) -> Vec<Vec<u8>> {
        let known = Bench::new(Some(&library())).known;
        let mut keys: Vec<String> = known.clone();
        keys.extend(NET.iter().map(|part| format!("lxc.net.0.{part}")));
        keys.extend(
            NAMESPACES
                .iter()
                .map(|name| format!("lxc.namespace.share.{name}")),
        );
        keys.extend(FAMILIES.iter().map(|family| format!("{family}.a.b")));
        keys.extend(RENAMED.iter().map(|(old, _)| (*old).to_owned()));
        keys.extend(PARTS.iter().map(|(old, _)| format!("lxc.network.{old}")));
        keys.extend(REMOVED.iter().map(|old| (*old).to_owned()));
        keys.extend(
            [
                "lxc.network.0.type",
                "lxc.net.00.link",
                "lxc.net.2147483646.link",
                "lxc.net.2147483647.link",
                "lxc.net.4294967296.link",
                "lxc.net.-1.link",
                "lxc.net.+1.link",
                "lxc.net.x.link",
                "lxc.net.0",
                "lxc.lxcpath",
                "lxc.personality",
            ]
            .map(str::to_owned),
        );
        let include = dir.join("included.conf");
        std::fs::write(&include, "lxc.tty.max = 1\n").unwrap();
        let (include, dir) = (include.display().to_string(), dir.display().to_string());
        let log = format!("{dir}/log");
        let values = [
            "",
            "1",
            "0",
            "-1",
            "2",
            "4 # four",
            "99999999999999999999",
            "4294967295",
            "4294967296",
            "-2147483649",
            "0x10",
            "017",
            "1K",
            "1 MB",
            "x",
            "yes",
            "'1'",
            "\"1",
            "''",
            "a b",
            "none",
            "/x",
            "veth",
            "10.0.0.1/24",
            "10.0.0.300",
            "fe80::1/64",
            "auto",
            "bridge",
            "l3",
            "up",
            "router",
            "u 0 100000 65536",
            "u 0 100000",
            "b 0 1 2",
            "proc:mixed",
            "proc:mixed bogus",
            "SIGTERM",
            "SIGNOPE",
            "SIGRTMIN+4",
            "unlimited",
            "1:2",
            "2:1",
            "1 h",
            "1 y",
            "sys_admin",
            "no_such",
            "INFO",
            "local3",
            "unix:/x",
            "x86_64",
            "mars",
            "idmap=container",
            "user net",
            include.as_str(),
            dir.as_str(),
        ];
        let mut files = Vec::new();
        let mut add = |text: String| files.push(text.into_bytes());
        for key in &keys {
            // Its value names a file that liblxc creates.
            let values: &[&str] = match key.as_str() {
                "lxc.log.file" => &["", &log],
                _ => &values,
            };
            for value in values {
                add(format!("{key} = {value}\n"));
            }
            let value = values[1];
            for broken in [
                key.clone(),
                format!("{key} {value}"),
                format!(" \t{key}={value}\t \r"),
                format!("{key} x = {value}"),
                format!("{key}x = {value}"),
                format!("{key}. = {value}"),
                format!("{key}..x = {value}"),
                format!("{key}.x ={value}"),
                format!("{} = {value}", key.to_uppercase()),
                format!("{} = {value}", &key[..key.len() - 1]),
                format!("#{key} x"),
                format!("\x0b{key} = {value}"),
                format!("{key}\x0b = {value}"),
                format!("lxc.tty.max = 1\r{key}\r"),
                format!("lxc.tty.max = 1\0\n{key}\n"),
            ] {
                // The key of the log file must not be tested by chance.
                if key != "lxc.log.file" || !broken.contains("lxc.log.file =") {
                    add(broken);
                }
            }
        }
        for text in [
            "lxc.net.0.type = macvlan\nlxc.net.0.macvlan.mode = bridge\n",
            "lxc.net.0.macvlan.mode = bridge\nlxc.net.0.type = macvlan\n",
            "lxc.net.0.type = veth\nlxc.net.0.veth.vlan.id = none\n",
            "lxc.net.0.type = vlan\nlxc.net.0.vlan.id = 5\n",
            "lxc.net.0.type = veth\nlxc.net =\nlxc.net.0.ipvlan.mode = l3\n",
            "lxc.cap.drop = sys_module\nlxc.cap.keep = sys_module\n",
            "lxc\nlxc = 1\nlxcfoo\n=\n= lxc.x\n",
            "lxc.=1\n",
            "lxc.\n",
            "lxc. = x\n",
            "",
            "\0",
            "\u{ff}\n",
        ] {
            add(text.to_owned());
        }
        files.push(b"lxc.uts.name = \xff\n".to_vec());
        files.push(b"lxc.\xff = x\n".to_vec());
        files
    }

    #[test]
    fn a_file_has_findings_exactly_when_liblxc_refuses_it() {
        let library = library();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("case");
        let path = CString::new(file.as_os_str().as_bytes()).unwrap();
        let checker = ConfigChecker::loaded().unwrap();
        let (mut loaded, mut refused, mut differ) = (0, 0, Vec::new());
        for text in files(dir.path()) {
            std::fs::write(&file, &text).unwrap();
            let object = Object::open(library.clone(), c".lxc-rs-test", c"/proc").unwrap();
            let loads = object.load_config(&path);
            let findings = ConfigFile::parse(&text).check_by(&checker);
            *(if loads { &mut loaded } else { &mut refused }) += 1;
            if loads != findings.is_empty() {
                differ.push((String::from_utf8_lossy(&text).into_owned(), loads, findings));
            }
        }
        println!("{loaded} files are loaded, {refused} refused");
        assert!(differ.is_empty(), "{} differ: {differ:#?}", differ.len());
        assert!(loaded > 1000 && refused > 1000, "{loaded} {refused}");
    }

    /// The table alone never rejects what the library accepts, and it rejects every key that the
    /// library does not have, with the same result.
    #[test]
    fn the_recorded_table_accepts_and_rejects_the_same_keys_as_liblxc() {
        let library = library();
        if library.version != RECORDED {
            skip(&format!(
                "the tables are of {RECORDED}, and this is {}",
                library.version
            ));
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        for text in files(dir.path()) {
            let file = ConfigFile::parse(&text);
            let live = file.check_by(&ConfigChecker::loaded().unwrap());
            let table = file.check_by(&ConfigChecker::recorded());
            let text = String::from_utf8_lossy(&text);
            if live.is_empty() {
                assert_eq!(table, [], "{text}");
            }
            let of_keys = |finding: &&Finding| !matches!(finding.problem, Problem::Value { .. });
            for finding in live.iter().filter(of_keys) {
                let part = FAMILIES
                    .iter()
                    .any(|family| finding.key.starts_with(&format!("{family}.")));
                assert!(table.contains(finding) || part, "{text}: {finding}");
            }
        }
    }
}
