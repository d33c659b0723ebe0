//! The files that say how a node is set up, for whoever judges those of all nodes together.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use drbd_conf::Config;
use lxc_rs::{ConfigFile, layout};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::check::{Checked, check};
use super::redact::Format;
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::PeerRequest;
use crate::status::status;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::secret::Withheld;

/// Files, and directories with the files in them, below the root.
const PLACES: [&str; 13] = [
    "etc/drbd.conf",
    "etc/drbd.d",
    "etc/drbd-reactor.d",
    "etc/drbd-reactor.toml",
    "etc/default/lxc-net",
    "etc/fstab",
    "etc/lxc",
    "etc/modprobe.d",
    "etc/network/interfaces",
    "etc/network/interfaces.d",
    "etc/systemd/network",
    "etc/netplan",
    "etc/NetworkManager/system-connections",
];
/// Directories of links that are told by their names alone.
const LINKS: [&str; 6] = [
    "etc/rc2.d",
    "etc/rc3.d",
    "etc/rc4.d",
    "etc/rc5.d",
    "etc/systemd/system",
    "run/systemd/system",
];
/// What liblxc's package has, each node has.
const OF_THE_PACKAGE: &str = "/usr/share/lxc/config";
/// How long another node may take to send its files.
const ANSWER: Duration = Duration::from_secs(60);

/// A configuration file collected from a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SetupFile {
    /// Its path below the root.
    pub path: String,
    /// The content, with secrets masked.
    #[serde(default)]
    pub text: String,
    /// The target, if the file is a symbolic link to a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

impl SetupFile {
    /// Like [`files`]. `withheld` learns what is masked.
    ///
    /// # Errors
    ///
    /// Those of [`status`].
    pub fn collect(cluster: Option<&Cluster>, withheld: &mut Withheld) -> Result<Vec<SetupFile>> {
        collect(cluster, Some(withheld))
    }

    /// Masks a file as [`without_secrets`](super::without_secrets) does. `withheld` learns what is
    /// masked.
    pub fn masked(path: &str, text: &str, withheld: &mut Withheld) -> SetupFile {
        SetupFile::in_format(Format::of(Path::new(path)), path, text, withheld)
    }

    /// Like [`SetupFile::masked`] for drbd.conf or a file that it includes, whatever its path.
    pub fn masked_drbd_conf(path: &str, text: &str, withheld: &mut Withheld) -> SetupFile {
        SetupFile::in_format(Format::Drbd, path, text, withheld)
    }

    fn in_format(format: Format, path: &str, text: &str, withheld: &mut Withheld) -> SetupFile {
        SetupFile {
            path: path.to_owned(),
            text: format.mask(text, None, Some(withheld)),
            link: None,
        }
    }
}

/// A node's configuration files and check results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetUp {
    /// Its files.
    pub files: Vec<SetupFile>,
    /// The results of [`check`] on that node.
    pub checked: Vec<Checked>,
}

/// Collects the configuration of DRBD, the network, LXC, the containers and other cluster managers.
/// Skips stores with suspended I/O. Everything that is not known to be harmless is masked.
///
/// # Errors
///
/// Those of [`status`].
pub fn files(cluster: Option<&Cluster>) -> Result<Vec<SetupFile>> {
    collect(cluster, None)
}

fn collect(cluster: Option<&Cluster>, withheld: Option<&mut Withheld>) -> Result<Vec<SetupFile>> {
    if let Some(cluster) = cluster {
        cluster.require_host("collecting configuration files")?;
    }
    let mut lxcpaths = BTreeSet::new();
    for status in cluster.map_or(Ok(Vec::new()), |cluster| status(cluster, None))? {
        let drbd = status.facts.drbd.as_ref();
        let held = drbd.is_some_and(|drbd| drbd.suspended.is_some());
        if status.facts.mount.store.is_some() && !held {
            lxcpaths.insert(status.resource.lxcpath);
        }
    }
    let mut files = below(Path::new("/"), lxcpaths, withheld);
    files.extend(drbd_version());
    Ok(files)
}

/// The first line of `/proc/drbd`, or its equivalent for a module that is not loaded.
fn drbd_version() -> Option<SetupFile> {
    let text = match node_ops::host::kernel_file(Path::new("/proc/drbd")) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).lines().next()?.to_owned(),
        Err(_) => format!("version: {}", node_ops::modules::version("drbd").ok()??),
    };
    Some(SetupFile {
        path: "proc/drbd".into(),
        text,
        link: None,
    })
}

fn below(
    root: &Path,
    mut lxcpaths: BTreeSet<PathBuf>,
    withheld: Option<&mut Withheld>,
) -> Vec<SetupFile> {
    let mut found = Found {
        root,
        files: BTreeMap::new(),
        withheld,
    };
    for place in PLACES {
        found.all(&root.join(place), 0);
    }
    let conf = Config::load(root.join("etc/drbd.conf"));
    for file in conf.iter().flat_map(Config::files) {
        found.add_as(Format::Drbd, file);
    }
    for dir in LINKS {
        found.links(&root.join(dir));
    }
    let system = ConfigFile::read(root.join("etc/lxc/lxc.conf")).unwrap_or_default();
    let system = system.get("lxc.lxcpath").map(PathBuf::from);
    lxcpaths.insert(system.unwrap_or_else(|| "/var/lib/lxc".into()));
    for lxcpath in lxcpaths {
        found.containers(&root.join(lxcpath.strip_prefix("/").unwrap_or(&lxcpath)));
    }
    found.files.into_values().collect()
}

struct Found<'a> {
    root: &'a Path,
    files: BTreeMap<PathBuf, SetupFile>,
    withheld: Option<&'a mut Withheld>,
}

impl Found<'_> {
    fn keep(&mut self, path: &Path, text: String, link: Option<String>) {
        // What is no text nobody judges.
        let inside = path.strip_prefix(self.root).ok().and_then(Path::to_str);
        if let Some(inside) = inside {
            let path = inside.to_owned();
            let file = SetupFile { path, text, link };
            self.files.insert(inside.into(), file);
        }
    }

    fn add(&mut self, path: &Path) {
        let inside = path.strip_prefix(self.root).unwrap_or(path);
        self.add_as(Format::of(inside), path);
    }

    fn add_as(&mut self, format: Format, path: &Path) {
        let read = || {
            let bytes = path
                .is_file()
                .then(|| bounded_read::read(path, Limit::CONFIG))?
                .ok()?;
            Some(String::from_utf8_lossy(&bytes).into_owned())
        };
        if let Some(text) = read() {
            let text = format.mask(&text, Some(self.root), self.withheld.as_deref_mut());
            self.keep(path, text, None);
        }
    }

    /// A file, or all files in a directory.
    fn all(&mut self, path: &Path, depth: u32) {
        if !path.is_dir() {
            return self.add(path);
        }
        if depth < 3 {
            for entry in entries(path) {
                self.all(&entry, depth + 1);
            }
        }
    }

    /// The links of start scripts and enabled units. Of those that mount something the text counts,
    /// too.
    fn links(&mut self, dir: &Path) {
        for path in entries(dir) {
            let name = path.to_string_lossy();
            if name.ends_with(".mount") || name.ends_with(".automount") {
                self.add(&path);
            } else if name.ends_with(".wants") || name.ends_with(".requires") {
                self.links(&path);
            } else if path.is_symlink() {
                self.keep(&path, String::new(), None);
            }
        }
    }

    /// The configurations of the containers in an lxcpath, and what they include.
    fn containers(&mut self, lxcpath: &Path) {
        for name in layout::containers(lxcpath).unwrap_or_default() {
            let dir = lxcpath.join(name);
            let config = dir.join("config");
            if let Ok(target) = fs::read_link(&dir) {
                self.keep(&dir, String::new(), target.to_str().map(str::to_owned));
            }
            // Where it is, not where a link to it is.
            if let Ok(config) = config.canonicalize() {
                self.add_as(Format::Lxc, &config);
            }
            let read = ConfigFile::read(&config).unwrap_or_default();
            for file in read.included_files(self.root) {
                if !file.starts_with(OF_THE_PACKAGE) {
                    self.add_as(Format::Lxc, &file);
                }
            }
        }
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = all.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Writes collected files below a new, private directory.
///
/// # Errors
///
/// [`ErrorKind::Peer`] for a path that leads out of it; those of the file system.
pub fn write(files: &[SetupFile], into: &Path) -> Result<()> {
    let place = |path: &str| {
        let mut parts = Path::new(path).components();
        if !path.is_empty() && parts.all(|part| matches!(part, Component::Normal(_))) {
            return Ok(into.join(path));
        }
        let text = format!(
            "the peer sent an invalid file path: {}",
            node_ops::shown(path)
        );
        Err(Error::new(ErrorKind::Peer, text))
    };
    let failed = |e| Error::host(ErrorKind::State, e);
    // Links last: nothing is written through them.
    for file in files.iter().filter(|file| file.link.is_none()) {
        let path = place(&file.path)?;
        if let Some(dir) = path.parent() {
            node_ops::files::make_dirs(dir, node_ops::files::PRIVATE_DIR).map_err(failed)?;
        }
        let mut made = node_ops::files::create_new(&path).map_err(failed)?;
        made.write_all(file.text.as_bytes()).map_err(|e| {
            let text = format!("{} cannot be written", path.display());
            Error::io(ErrorKind::State, text, e)
        })?;
    }
    for file in files {
        let Some(target) = &file.link else { continue };
        let path = place(&file.path)?;
        if let Some(dir) = path.parent() {
            node_ops::files::make_dirs(dir, node_ops::files::PRIVATE_DIR).map_err(failed)?;
        }
        std::os::unix::fs::symlink(target, &path).map_err(|e| {
            let text = format!("{} cannot be created", path.display());
            Error::io(ErrorKind::State, text, e)
        })?;
    }
    Ok(())
}

/// Asks the other nodes that have an `ssh` in the placement for their files, all at once. Takes up
/// to a minute.
#[must_use]
pub fn others(cluster: &Cluster) -> BTreeMap<String, Result<SetUp>> {
    cluster.query_peers(&cluster.placement().resources, |mut session| {
        let answer = session.query(&PeerRequest::SetUp, ANSWER)?;
        let unclear = |e| Error::new(ErrorKind::Peer, "its answer is not understood").caused_by(e);
        let mut set_up = SetUp::default();
        for value in answer {
            match serde_json::from_value(value).map_err(unclear)? {
                Reply::File(file) => set_up.files.push(file),
                Reply::Checked(checked) => set_up.checked.push(checked),
            }
        }
        Ok(set_up)
    })
}

/// One line of the reply to [`PeerRequest::SetUp`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
enum Reply {
    File(SetupFile),
    Checked(Checked),
}

/// Answers [`PeerRequest::SetUp`].
pub(crate) fn tell(cluster: &Cluster, send: &dyn Fn(&Value)) -> Result<()> {
    let reply = |line| send(&serde_json::to_value(line).expect("own types always serialize"));
    for file in files(Some(cluster))? {
        reply(Reply::File(file));
    }
    for checked in check(cluster, false)? {
        reply(Reply::Checked(checked));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn put(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn collected_setup_files_round_trip_to_a_copy_without_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("node");
        let conf = "include \"drbd.d/*.res\";\ncommon { net { shared-secret \"a;b\"; cram-hmac-alg sha1; } }\n";
        put(&root, "etc/drbd.conf", conf);
        put(&root, "etc/drbd.d/r0.res", "# shared-secret\n");
        put(
            &root,
            "etc/netplan/a.yaml",
            "network:\n  wifis:\n    w0:\n      password: hidden\n  bridges:\n    br0: {}\n",
        );
        put(
            &root,
            "etc/NetworkManager/system-connections/b.nmconnection",
            "[connection]\ntype=bridge\ninterface-name=br1\n[wifi]\npsk=hidden\n",
        );
        put(
            &root,
            "srv/s/c/web/config",
            "lxc.include = /etc/web.common\n",
        );
        put(&root, "etc/web.common", "lxc.uts.name = web\n");
        put(&root, "srv/s/c/web/rootfs/etc/passwd", "x");
        fs::create_dir_all(root.join("etc/systemd/system/multi-user.target.wants")).unwrap();
        fs::create_dir_all(root.join("var/lib/lxc")).unwrap();
        let link =
            |target: &str, path: &str| std::os::unix::fs::symlink(target, root.join(path)).unwrap();
        link(
            "/lib/systemd/system/drbd.service",
            "etc/systemd/system/multi-user.target.wants/drbd.service",
        );
        link("../../../srv/s/c/web", "var/lib/lxc/web");

        let files = below(&root, ["/srv/s/c".into()].into(), None);
        let all = serde_json::to_string(&files).unwrap();
        assert!(!all.contains("hidden") && !all.contains("a;b"), "{all}");
        let copy = dir.path().join("copy");
        write(&files, &copy).unwrap();
        let read = |path: &str| fs::read_to_string(copy.join(path)).unwrap();
        assert_eq!(read("etc/drbd.conf"), conf.replace("\"a;b\"", "masked"));
        assert_eq!(read("etc/drbd.d/r0.res"), "# masked\n");
        assert!(read("etc/netplan/a.yaml").contains("\n  bridges:\n    br0: {}\n"));
        assert_eq!(
            read("srv/s/c/web/config"),
            "lxc.include = /etc/web.common\n"
        );
        assert_eq!(read("etc/web.common"), "lxc.uts.name = web\n");
        assert!(
            copy.join("etc/systemd/system/multi-user.target.wants/drbd.service")
                .exists()
        );
        assert!(copy.join("var/lib/lxc/web").is_symlink());
        assert!(!copy.join("srv/s/c/web/rootfs").exists());
        // Once more: the copy says the same.
        assert_eq!(
            below(&copy, ["/srv/s/c".into()].into(), None).len(),
            files.len() - 1,
            "the link of systemd is a file there"
        );
    }

    #[test]
    fn included_file_is_masked_in_the_format_of_the_including_file() {
        let dir = tempfile::tempdir().unwrap();
        let root = &dir.path().canonicalize().unwrap();
        let config = "lxc.include = /etc/network/my web.res\n";
        put(root, "var/lib/lxc/web/config", config);
        put(root, "etc/network/my web.res", "lxc.tty.max = 4\nHUSH1\n");
        put(root, "etc/drbd.conf", "include \"../opt/config\";\n");
        put(root, "opt/config", "global { usage-count no; } # HUSH2\n");

        let mut withheld = Withheld::default();
        let files = below(root, BTreeSet::new(), Some(&mut withheld));
        let text = |end| &files.iter().find(|f| f.path.ends_with(end)).unwrap().text;
        assert_eq!(text("web/config"), config);
        assert_eq!(text("my web.res"), "lxc.tty.max = 4\nmasked\n");
        assert_eq!(text("opt/config"), "global { usage-count no; } # masked\n");
        assert_eq!(withheld.mask_log("HUSH1 HUSH2"), "*** ***");
    }

    #[test]
    fn setup_file_that_escapes_the_target_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = |path: &str, link: Option<&str>| SetupFile {
            path: path.into(),
            text: "x".into(),
            link: link.map(str::to_owned),
        };
        for path in ["/etc/passwd", "../x", "a/../../x", "", "a/./b/../.."] {
            let error = write(&[file(path, None)], dir.path()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Peer, "{path}");
        }
        let outside = tempfile::tempdir().unwrap();
        let link = file("a", outside.path().to_str());
        assert!(write(&[link, file("a/b", None)], dir.path()).is_err());
        assert!(!outside.path().join("b").exists());
    }
}
