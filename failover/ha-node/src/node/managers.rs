//! Finds other programs that would act on a store, from the node's files only, without running
//! anything.
//!
//! A store must have one manager. drbd-utils' start script, Pacemaker, drbd-reactor, a line in
//! fstab or an enabled mount unit act at boot, or after what they consider a failure, and do not
//! know this program. [`conflicts`] looks for them below any root directory: `/`, or a copy of a
//! node's files.

mod boot;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use ha_core::finding::{Code, Severity};

pub use boot::boot_findings;
pub use ha_core::model::conflict::Conflict;

/// The store to look for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store<'a> {
    /// The resource; `None` for any.
    pub resource: Option<&'a str>,
    /// Its device; `None` for any of DRBD's.
    pub device: Option<&'a Path>,
    /// Its mount point.
    pub mount: Option<&'a Path>,
}

/// Finds other programs that would act on a store, in the files below `root`. A missing file is no
/// conflict.
///
/// # Errors
///
/// A file that exists and cannot be read.
pub fn conflicts(root: &Path, store: &Store<'_>) -> io::Result<Vec<Conflict>> {
    Ok(conflicts_of(root, std::slice::from_ref(store), &relevant)?.remove(0))
}

/// Gives the entries of a directory that can matter: [`relevant`], or the same from memory.
pub(crate) type Entries<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<PathBuf>>;

/// Like [`conflicts`] for several stores; each file is read once.
pub(crate) fn conflicts_of(
    root: &Path,
    stores: &[Store<'_>],
    entries: Entries<'_>,
) -> io::Result<Vec<Vec<Conflict>>> {
    let mut all: Vec<_> = stores.iter().map(|store| (store, Vec::new())).collect();
    fstab(root, &mut all)?;
    units(root, entries, &mut all)?;
    start_scripts(root, entries, &mut all)?;
    reactor(root, entries, &mut all)?;
    by_our_agent(root, &mut all);
    without_lxc_bridge(root, &mut all);
    let found = all.into_iter().map(|(_, mut found)| {
        found.sort();
        found
    });
    Ok(found.collect())
}

/// Pacemaker is no other manager of a store that it runs by `failover ocf`.
fn by_our_agent(root: &Path, all: &mut Found<'_>) {
    // Only root and the cluster can read it. Without it, it counts as another manager.
    let cluster = read(&root.join("var/lib/pacemaker/cib/cib.xml"));
    let cluster = cluster.ok().flatten().unwrap_or_default();
    if !cluster.contains("provider=\"ha-failover\"") {
        return;
    }
    let named = |name: &str| cluster.contains(&format!("name=\"resource\" value=\"{name}\""));
    for (_, found) in all.iter_mut().filter(|(s, _)| s.resource.is_none_or(named)) {
        found.retain(|conflict| conflict.code != Code::Pacemaker);
    }
}

/// lxc-net.service does nothing if its bridge is powered off.
fn without_lxc_bridge(root: &Path, all: &mut Found<'_>) {
    let text = read(&root.join("etc/default/lxc-net"));
    let text = text.ok().flatten().unwrap_or_default();
    let values = lines(&text).filter_map(|(_, line)| line.strip_prefix("USE_LXC_BRIDGE="));
    if values.last().is_some_and(|value| !value.contains("true")) {
        for (_, found) in all {
            found.retain(|conflict| conflict.code != Code::LxcNet);
        }
    }
}

/// Each store with the conflicts found so far.
type Found<'a> = [(&'a Store<'a>, Vec<Conflict>)];

/// Lines that are neither empty nor a comment, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = text.lines().enumerate().map(|(n, l)| (n + 1, l.trim()));
    all.filter(|(_, l)| !l.is_empty() && !l.starts_with(['#', ';']))
}

/// The column of a word in a line of a text, in characters from 1.
fn column(text: &str, line: usize, word: &str) -> usize {
    let line = text.lines().nth(line.saturating_sub(1)).unwrap_or("");
    let before = line.find(word).and_then(|at| line.get(..at)).unwrap_or("");
    1 + before.chars().count()
}

fn read(file: &Path) -> io::Result<Option<String>> {
    match bounded_read::read(file, Limit::CONFIG) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(io::Error::new(e.kind(), format!("{}: {e}", file.display()))),
    }
}

/// The entries of a directory whose names can matter here, whatever the stores are.
pub(crate) fn relevant(dir: &Path) -> io::Result<Vec<PathBuf>> {
    const UNITS: [&str; 4] = ["drbd", "pacemaker", "corosync", "lxc"];
    const SCRIPTS: [&str; 3] = ["drbd", "pacemaker", "corosync"];
    const KINDS: [&str; 5] = ["wants", "requires", "mount", "automount", "toml"];
    let matters = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let kind = path.extension().and_then(|kind| kind.to_str());
        // Links of System V init have a letter and a number before the name.
        UNITS.iter().any(|unit| name.starts_with(unit))
            || name.get(3..).is_some_and(|name| SCRIPTS.contains(&name))
            || kind.is_some_and(|kind| KINDS.contains(&kind))
    };
    let mut all = entries(dir)?;
    all.retain(matters);
    Ok(all)
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", dir.display()));
    let all = match fs::read_dir(dir) {
        Ok(all) => all,
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(Vec::new());
        }
        Err(e) => return Err(named(e)),
    };
    let mut paths = Vec::new();
    for entry in all {
        paths.push(entry.map_err(named)?.path());
    }
    paths.sort();
    Ok(paths)
}

impl Store<'_> {
    /// Whether a device or a mount point of a line belongs to this store.
    fn is(&self, device: &str, mount: &str) -> bool {
        // Resolving the mount point of a network file system could block.
        let local = ["/dev/", "UUID=", "LABEL="]
            .iter()
            .any(|p| device.starts_with(p));
        let mount = Path::new(mount);
        let leads_to = |ours: &Path| {
            mount == ours || (local && node_ops::paths::resolve_outside(mount, ours) == ours)
        };
        let device = match self.device {
            Some(ours) => Path::new(device) == ours,
            None => device.starts_with("/dev/drbd"),
        };
        device || self.mount.is_some_and(leads_to)
    }
}

fn fstab(root: &Path, all: &mut Found<'_>) -> io::Result<()> {
    let file = root.join("etc/fstab");
    let Some(text) = read(&file)? else {
        return Ok(());
    };
    for (line, entry) in lines(&text) {
        let mut words = entry.split_whitespace();
        let (device, mount) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
        let options = words.nth(1).unwrap_or("");
        if options.split(',').any(|o| o == "noauto") {
            continue;
        }
        for (_, found) in all.iter_mut().filter(|(s, _)| s.is(device, mount)) {
            found.push(Conflict {
                code: Code::FstabAutomount,
                severity: Severity::Error,
                file: file.clone(),
                line,
                column: column(&text, line, device),
                text: text.lines().nth(line - 1).unwrap_or("").to_owned(),
                what: format!("{device} is mounted at boot, when it is not primary"),
                remedy: "remove the line, or add noauto: the store can be mounted only after \
                 promotion"
                    .into(),
            });
        }
    }
    Ok(())
}

/// Units that are enabled in systemd: links below `*.wants` and `*.requires`.
fn units(root: &Path, entries: Entries<'_>, all: &mut Found<'_>) -> io::Result<()> {
    let dirs = ["etc/systemd/system", "run/systemd/system"];
    for dir in dirs.map(|dir| root.join(dir)) {
        for wants in entries(&dir)? {
            let kind = wants.extension().and_then(|e| e.to_str());
            if !matches!(kind, Some("wants" | "requires")) {
                continue;
            }
            for link in entries(&wants)? {
                let unit = link.file_name().unwrap_or_default().to_string_lossy();
                let mounts = unit.ends_with(".mount") || unit.ends_with(".automount");
                // In a copied tree the link may lead outside; the unit beside it is the same.
                let text = match mounts
                    .then(|| read(&dir.join(&*unit)))
                    .transpose()?
                    .flatten()
                {
                    None if mounts => read(&link)?,
                    text => text,
                };
                let text = text.unwrap_or_default();
                for (store, found) in all.iter_mut() {
                    enabled(&dir, &link, &text, store, found);
                }
            }
        }
    }
    Ok(())
}

/// `text` is the text of a unit that mounts something.
fn enabled(dir: &Path, link: &Path, text: &str, store: &Store<'_>, found: &mut Vec<Conflict>) {
    let unit = link.file_name().unwrap_or_default().to_string_lossy();
    let (stem, kind) = unit.rsplit_once('.').unwrap_or((&unit, ""));
    let (template, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let ours = |name: &str| store.resource.is_none_or(|r| r == name);
    let mut add = |code, severity, what: String| {
        found.push(Conflict {
            code,
            severity,
            file: link.to_owned(),
            line: 0,
            column: 1,
            text: String::new(),
            what,
            remedy: match (code, severity) {
                (Code::LxcService, Severity::Warning) => {
                    "no action is needed: no store is mounted when it runs at boot".to_owned()
                }
                _ => format!("systemctl disable {unit} (running services continue)"),
            },
        });
    };
    match (template, kind) {
        ("drbd", "service") if instance.is_empty() => add(
            Code::DrbdService,
            Severity::Error,
            "the start script of drbd-utils is enabled: it brings resources up and promotes without asking".into(),
        ),
        ("drbd" | "drbd-promote" | "drbd-lvchange", _) if ours(instance) => add(
            Code::DrbdService,
            Severity::Error,
            format!("a unit of drbd-utils for resource {instance} is enabled"),
        ),
        ("pacemaker" | "corosync", "service") => add(
            Code::Pacemaker,
            Severity::Error,
            "a cluster manager is enabled: it promotes, mounts and stops by its own rules".into(),
        ),
        ("drbd-reactor", "service") => {
            // It manages only the resources in its snippets; those are errors.
            add(
                Code::DrbdReactor,
                Severity::Warning,
                    "drbd-reactor is enabled".into(),
            );
        }
        ("lxc", "service") if instance.is_empty() => add(
            Code::LxcService,
            Severity::Warning,
            "lxc.service starts the containers of the default lxcpath that have lxc.start.auto".into(),
        ),
        ("lxc", "service") => add(
            Code::LxcService,
            Severity::Error,
            format!("container {instance} is started at boot, wherever its store is"),
        ),
        ("lxc-net", "service") => add(
            Code::LxcNet,
            Severity::Warning,
            "lxc-net creates its own bridge at boot; containers of a store need a bridge to \
             the service network".into(),
        ),
        (_, "mount" | "automount") => {
            let value = |key: &str| {
                let mut all = lines(text).filter_map(|(n, l)| Some((n, l.strip_prefix(key)?.trim())));
                all.next().unwrap_or((0, ""))
            };
            let (line, device) = value("What=");
            if store.is(device, value("Where=").1) {
                found.push(Conflict {
                    code: Code::MountUnit,
                    severity: Severity::Error,
                    file: dir.join(&*unit),
                    line,
                    column: column(text, line, device),
                    text: text.lines().nth(line.saturating_sub(1)).unwrap_or("").to_owned(),
                    what: format!("{unit} mounts the store at boot, when it is not primary"),
                    remedy: format!("systemctl disable {unit} (the store stays mounted)"),
                });
            }
        }
        _ => {}
    }
}

/// Links of System V init.
fn start_scripts(root: &Path, entries: Entries<'_>, all: &mut Found<'_>) -> io::Result<()> {
    for level in 2..=5 {
        for link in entries(&root.join(format!("etc/rc{level}.d")))? {
            let name = link.file_name().unwrap_or_default().to_string_lossy();
            let Some(script) = name.strip_prefix('S').and_then(|n| n.get(2..)) else {
                continue;
            };
            let (code, what) = match script {
                "drbd" => (
                    Code::DrbdService,
                    "the start script of drbd-utils is enabled",
                ),
                "pacemaker" | "corosync" => (Code::Pacemaker, "a cluster manager is enabled"),
                _ => continue,
            };
            // systemd only uses these if it has no unit of that name.
            let unknown = |found: &[Conflict]| found.iter().all(|c| c.code != code);
            for (_, found) in all.iter_mut().filter(|(_, found)| unknown(found)) {
                found.push(Conflict {
                    code,
                    severity: Severity::Error,
                    file: link.clone(),
                    line: 0,
                    column: 1,
                    text: String::new(),
                    what: what.into(),
                    remedy: format!("update-rc.d {script} disable"),
                });
            }
        }
    }
    Ok(())
}

/// Promoter snippets of drbd-reactor for the resource.
fn reactor(root: &Path, entries: Entries<'_>, all: &mut Found<'_>) -> io::Result<()> {
    let mut files = entries(&root.join("etc/drbd-reactor.d"))?;
    files.push(root.join("etc/drbd-reactor.toml"));
    for file in files
        .iter()
        .filter(|f| f.extension().is_some_and(|e| e == "toml"))
    {
        let Some(text) = read(file)? else { continue };
        let Ok(table) = text.parse::<toml::Table>() else {
            continue;
        };
        let promoters = table.get("promoter").and_then(toml::Value::as_array);
        for promoter in promoters.into_iter().flatten() {
            let resources = promoter.get("resources").and_then(toml::Value::as_table);
            for name in resources.into_iter().flat_map(|r| r.keys()) {
                let at = lines(&text).find(|(_, l)| l.contains(name.as_str()));
                let line = at.map_or(0, |(n, _)| n);
                let ours = |store: &Store<'_>| store.resource.is_none_or(|ours| ours == name);
                for (_, found) in all.iter_mut().filter(|(store, _)| ours(store)) {
                    found.push(Conflict {
                        code: Code::DrbdReactor,
                        severity: Severity::Error,
                        file: file.clone(),
                        line,
                        column: column(&text, line, name),
                        text: at.map_or("", |(_, l)| l).to_owned(),
                        what: format!(
                            "a promoter of drbd-reactor promotes {name} and starts its services"
                        ),
                        remedy:
                            "drbd-reactorctl disable, or move the snippet away (running services continue)"
                                .into(),
                    });
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        dir
    }

    const STORE: Store<'_> = Store {
        resource: Some("r0"),
        device: None,
        mount: None,
    };

    fn codes(files: &[(&str, &str)], store: &Store<'_>) -> Vec<(String, Severity, usize)> {
        let dir = tree(files);
        let found = conflicts(dir.path(), store).unwrap();
        assert!(
            found
                .iter()
                .all(|c| !c.what.is_empty() && !c.remedy.is_empty())
        );
        let of = |c: Conflict| (c.code.to_string(), c.severity, c.line);
        found.into_iter().map(of).collect()
    }

    const WANTS: &str = "etc/systemd/system/multi-user.target.wants";

    #[test]
    fn each_conflicting_cluster_manager_is_reported_with_its_severity() {
        use Severity::{Error, Warning};
        let unit = |name: &str| format!("{WANTS}/{name}");
        for (name, code, severity) in [
            ("drbd.service", "drbd-service", Error),
            ("drbd@r0.service", "drbd-service", Error),
            ("drbd-promote@r0.service", "drbd-service", Error),
            ("pacemaker.service", "pacemaker", Error),
            ("corosync.service", "pacemaker", Error),
            ("drbd-reactor.service", "drbd-reactor", Warning),
            ("lxc.service", "lxc-service", Warning),
            ("lxc@app.service", "lxc-service", Error),
            ("lxc-net.service", "lxc-net", Warning),
        ] {
            assert_eq!(
                codes(&[(&unit(name), "")], &STORE),
                [(code.into(), severity, 0)],
                "{name}"
            );
        }
        for name in [
            "drbd@r1.service",
            "ssh.service",
            "drbd-graceful-shutdown.service",
        ] {
            assert_eq!(codes(&[(&unit(name), "")], &STORE), [], "{name}");
        }
        let fstab = "# a comment\n/dev/sda1 / ext4 defaults 0 1\n/dev/drbd0 /srv/store1 btrfs defaults 0 0\n";
        assert_eq!(
            codes(&[("etc/fstab", fstab)], &STORE),
            [("fstab-automount".into(), Error, 3)]
        );
        let noauto = fstab.replace("btrfs defaults", "btrfs noatime,noauto");
        assert_eq!(codes(&[("etc/fstab", &noauto)], &STORE), []);
        // The device may have any name: the mount point is the store's.
        let by_id = fstab.replace("/dev/drbd0", "UUID=1234");
        let place = Store {
            mount: Some(Path::new("/srv/store1")),
            ..STORE
        };
        assert_eq!(
            codes(&[("etc/fstab", &by_id)], &place),
            [("fstab-automount".into(), Error, 3)]
        );
        let other = Store {
            device: Some(Path::new("/dev/drbd1")),
            ..STORE
        };
        assert_eq!(codes(&[("etc/fstab", fstab)], &other), []);
        let mount = "[Mount]\nWhat=/dev/drbd0\nWhere=/srv/store1\n";
        let path = "etc/systemd/system/srv-store1.mount";
        assert_eq!(codes(&[(path, mount)], &STORE), [], "not enabled");
        let link = unit("srv-store1.mount");
        assert_eq!(
            codes(&[(path, mount), (&link, "")], &STORE),
            [("mount-unit".into(), Error, 2)]
        );
        let snippet =
            "[[promoter]]\nid = \"p\"\n[promoter.resources.r0]\nstart = [\"a.service\"]\n";
        let path = "etc/drbd-reactor.d/r0.toml";
        assert_eq!(
            codes(&[(path, snippet)], &STORE),
            [("drbd-reactor".into(), Error, 3)]
        );
        let other = snippet.replace("resources.r0", "resources.r1");
        assert_eq!(codes(&[(path, &other)], &STORE), []);
        assert_eq!(
            codes(&[("etc/drbd-reactor.d/r0.toml.disabled", snippet)], &STORE),
            []
        );
        assert_eq!(
            codes(
                &[("etc/rc2.d/S70drbd", ""), ("etc/rc0.d/K08drbd", "")],
                &STORE
            ),
            [("drbd-service".into(), Error, 0)]
        );
    }

    #[test]
    fn pacemaker_is_no_conflict_if_it_runs_the_store_through_our_ocf_agent() {
        let cluster = "<primitive id=\"x\" class=\"ocf\" provider=\"ha-failover\" type=\"store\">\
            <nvpair id=\"a\" name=\"resource\" value=\"r0\"/></primitive>";
        let found = |cluster: &str, resource| {
            let unit = format!("{WANTS}/pacemaker.service");
            let files = [(&*unit, ""), ("var/lib/pacemaker/cib/cib.xml", cluster)];
            codes(&files, &Store { resource, ..STORE }).len()
        };
        assert_eq!((found(cluster, Some("r0")), found(cluster, None)), (0, 0));
        assert_eq!(found(cluster, Some("r1")), 1);
        let linbit = cluster.replace("ha-failover", "linbit");
        assert_eq!(found(&linbit, Some("r0")), 1);
    }

    #[test]
    fn plain_node_has_no_conflicts_and_an_unreadable_fstab_is_an_error() {
        assert_eq!(codes(&[], &Store::default()), []);
        let dir = tree(&[("etc/fstab/not-a-file", "")]);
        let error = conflicts(dir.path(), &Store::default()).unwrap_err();
        assert!(error.to_string().contains("etc/fstab"), "{error}");
    }
}
