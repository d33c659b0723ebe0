//! Plays steps on real containers, and compares these with the model after each.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lxc_rs::{
    AsyncContainer, CloneOptions, Container, ErrorKind, LxcPath, RestoreOptions, Result,
    SnapshotOptions, partial,
};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, fork};

use super::observe::{self, Tree, item, with_root};
use super::step::{Call, Cut, Features, How, KEYS, Step};
use crate::common::{self, ACL, LONG, eventually, oracle};

const HOST_FILE: &str = "/run/file-of-the-host";
const HOOK: &str = "/run/clone-hook";
/// While it exists, the hook hangs.
const SLOW: &str = "/run/slow";
/// The items whose values [`Step::Clear`] compares.
const WATCHED: [&str; 6] = [
    "lxc.mount.entry",
    "lxc.start.auto",
    "lxc.cgroup2.memory.max",
    "lxc.net.10.link",
    "lxc.prlimit.nofile",
    "lxc.init.cmd",
];

#[derive(Clone, Debug)]
struct Model {
    features: Features,
    tree: Tree,
    snapshots: Vec<Tree>,
    limit: Option<u64>,
    /// The container whose files are the lower directory of its overlay.
    base: Option<String>,
}

pub(super) struct World {
    store: LxcPath,
    containers: BTreeMap<String, Model>,
    writes: u32,
    resources: [usize; 2],
}

impl World {
    pub(super) fn new() -> Self {
        // A sequence that has failed may have left these.
        let _ = (fs::remove_file(SLOW), nix::mount::umount("/run/merged"));
        let store = common::store("sequences");
        let at = store.as_path().to_str().unwrap();
        oracle(
            "sh",
            &[
                "-ec",
                "btrfs quota enable $0; btrfs qgroup create 1/7 $0 2>/dev/null || :; modprobe overlay || :",
                at,
            ],
        );
        fs::write(HOST_FILE, "the host's").unwrap();
        let script = format!(
            "#!/bin/sh\n[ ! -e {SLOW} ] || sleep 60\nprintf %s \"$LXC_NAME\" >\"$LXC_ROOTFS_MOUNT/etc/identity\"\n"
        );
        fs::write(HOOK, script).unwrap();
        fs::set_permissions(HOOK, fs::Permissions::from_mode(0o755)).unwrap();
        Self {
            store,
            containers: BTreeMap::new(),
            writes: 0,
            resources: observe::resources(),
        }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.store.as_path().join(name)
    }

    fn existing(&self, index: usize) -> Option<String> {
        self.containers.keys().cycle().nth(index).cloned()
    }

    fn has_clones(&self, name: &str) -> bool {
        self.containers
            .values()
            .any(|other| other.base.as_deref() == Some(name))
    }

    pub(super) fn play(&mut self, step: &Step) {
        match *step {
            Step::Create(number, features) => self.create(format!("c{number}"), features),
            Step::AskHungMonitor => self.ask_hung_monitor(),
            Step::Call(call, cut) => self.call(call, cut),
            Step::Write(index)
            | Step::Limit(index, _)
            | Step::Clear(index, _)
            | Step::LoseRootfs(index) => {
                if let Some(name) = self.existing(index).filter(|name| !self.has_clones(name)) {
                    self.change(&name, step);
                }
            }
        }
        self.judge();
    }

    /// Destroys all containers, the bases last.
    pub(super) fn clear(&mut self) {
        while let Some(index) = self
            .containers
            .keys()
            .position(|name| !self.has_clones(name))
        {
            self.play(&Step::Call(Call::Destroy(index), Cut::Never));
        }
    }

    fn create(&mut self, name: String, features: Features) {
        if self.containers.contains_key(&name) {
            return;
        }
        let (dir, has) = (self.dir(&name), |feature| features.contains(feature));
        let root = dir.join("rootfs");
        let make = |path: &Path, is_subvolume| match is_subvolume {
            true => drop(oracle(
                "btrfs",
                &["subvolume", "create", path.to_str().unwrap()],
            )),
            false => fs::create_dir(path).unwrap(),
        };
        make(&dir, false);
        make(&root, !has(Features::DIRECTORY));
        make(&root.join("etc"), false);
        make(
            &root.join("data"),
            has(Features::NESTED) && !has(Features::DIRECTORY),
        );
        for file in ["etc/identity", "data/table"] {
            fs::write(root.join(file), &name).unwrap();
        }
        lchown(root.join("data/table"), Some(7), Some(8)).unwrap();
        match has(Features::LINK) {
            true => symlink(HOST_FILE, root.join("etc/hostname")).unwrap(),
            false => fs::write(root.join("etc/hostname"), &name).unwrap(),
        }
        if has(Features::ACL) {
            xattr::set(root.join("data"), "system.posix_acl_access", ACL).unwrap();
        }
        let (driver, own) = (
            if has(Features::DIRECTORY) {
                "dir"
            } else {
                "btrfs"
            },
            dir.display(),
        );
        let mut config = format!(
            "lxc.rootfs.path = {driver}:{own}/rootfs\nlxc.uts.name = {name}\n\
            \tlxc.mount.entry = /srv mnt none bind 0 0\nlxc.prlimit.nofile = 99\n\
            lxc.cgroup.memory.limit_in_bytes = 1G\nlxc.cgroup2.memory.max = 1G\n\
            lxc.net.1.type = veth\nlxc.net.10.type = veth\nlxc.net.10.link = br10\nlxc.net.10.veth.pair = v{name}\n"
        );
        if has(Features::INCLUDE) {
            fs::write(
                dir.join("own.conf"),
                format!("lxc.start.auto = 1\nlxc.log.file = {own}/log\n"),
            )
            .unwrap();
            fs::write(
                dir.join("fstab"),
                format!("{own}/rootfs/data srv none bind 0 0\n"),
            )
            .unwrap();
            config += &format!("lxc.include = {own}/own.conf\nlxc.mount.fstab = {own}/fstab\n");
        }
        if has(Features::HOOK) {
            config += &format!("lxc.hook.clone = {HOOK}\n");
        }
        fs::write(dir.join("config"), config).unwrap();
        let (tree, snapshots) = (observe::tree(&root), Vec::new());
        self.containers.insert(
            name,
            Model {
                features,
                tree,
                snapshots,
                limit: None,
                base: None,
            },
        );
    }

    fn change(&mut self, name: &str, step: &Step) {
        let (dir, mut container) = (self.dir(name), Container::open(&self.store, name).unwrap());
        let model = self.containers.get_mut(name).unwrap();
        match *step {
            Step::Write(_) => {
                self.writes += 1;
                model.tree = with_root(&dir, |root| {
                    fs::write(root.join("data/table"), self.writes.to_string()).unwrap();
                    observe::tree(root)
                });
            }
            Step::Limit(_, mebibytes) if !model.features.contains(Features::DIRECTORY) => {
                let rootfs = btrfs_ops::Subvolume::open(dir.join("rootfs")).unwrap();
                let limit = Some(btrfs_ops::Bytes(mebibytes << 20));
                btrfs_ops::ensure_limit(&rootfs, limit).unwrap();
                assert!(!btrfs_ops::ensure_limit(&rootfs, limit).unwrap());
                let script =
                    "btrfs qgroup assign 0/$(btrfs inspect-internal rootid $0) 1/7 $0 || :";
                oracle("sh", &["-ec", script, dir.join("rootfs").to_str().unwrap()]);
                model.limit = Some(mebibytes << 20);
            }
            Step::Clear(_, key) => {
                container
                    .set_config_item("lxc.init.cmd", "'/bin/a b'")
                    .unwrap();
                container.clear_config_item(KEYS[key]).unwrap();
                let values =
                    |of: &Container| WATCHED.map(|key| (key, of.config_item(key).ok().flatten()));
                let held = values(&container);
                container.save_config().unwrap();
                assert_eq!(
                    values(&Container::open(&self.store, name).unwrap()),
                    held,
                    "the saved configuration"
                );
            }
            Step::LoseRootfs(_) => {
                let rootfs = item(&dir, "lxc.rootfs.path").unwrap();
                fs::remove_dir_all(rootfs.rsplit(':').next().unwrap()).unwrap();
                container
                    .destroy_with_snapshots(LONG)
                    .unwrap()
                    .done()
                    .unwrap();
                self.containers.remove(name);
            }
            _ => {}
        }
    }

    fn ask_hung_monitor(&self) {
        let container = common::create(&self.store, "hung");
        common::start(&container);
        let monitor = common::monitor_of(&container);
        kill(monitor, Signal::SIGSTOP).unwrap();
        for _ in 0..20 {
            let answer = container.query_within(Duration::from_millis(10), Container::stats);
            assert!(!answer.unwrap().is_done());
        }
        let (during, before) = (observe::resources(), self.resources);
        kill(monitor, Signal::SIGCONT).unwrap();
        common::stop(&container);
        container.destroy(LONG).unwrap().done().unwrap();
        assert!(
            during[0] <= before[0] + 2 && during[1] <= before[1] + 2,
            "threads and descriptors grow from {before:?} to {during:?}"
        );
    }

    fn call(&mut self, call: Call, cut: Cut) {
        let (index, to) = match call {
            Call::Clone(index, to, _) | Call::RestoreAs(index, to) | Call::Rename(index, to) => {
                (index, format!("c{to}"))
            }
            Call::Snapshot(index) | Call::Restore(index) | Call::Destroy(index) => {
                (index, String::new())
            }
        };
        let Some(name) = self.existing(index) else {
            return;
        };
        let mut model = self.containers[&name].clone();
        // Only a directory can be the base of an overlay.
        let call = match call {
            Call::Clone(a, b, How::Overlay) if !model.features.contains(Features::DIRECTORY) => {
                Call::Clone(a, b, How::Default)
            }
            Call::Clone(a, b, _) if model.base.is_some() => Call::Clone(a, b, How::Overlay),
            call => call,
        };
        let is_refused = self.containers.contains_key(&to)
            || matches!(call, Call::Restore(_) | Call::RestoreAs(..)) && model.snapshots.is_empty()
            || matches!(call, Call::Restore(_) | Call::Rename(..) | Call::Destroy(_))
                && self.has_clones(&name);
        let own = (self.store.clone(), name.clone(), model.clone(), to.clone());
        let attempt = move |deadline| make(&own.0, (&own.1, &own.2), &own.3, call, deadline);
        if is_refused {
            let error = attempt(LONG).expect_err("it must be refused");
            return assert!(!error.may_have_taken_effect(), "{error}");
        }
        let is_done = cut_off(
            cut,
            &AsyncContainer::new(&self.store, common::name(&name)),
            attempt.clone(),
        );
        if !is_done {
            match attempt(LONG) {
                Ok(()) => {}
                // The first attempt has done it after all, which the judgement checks.
                Err(error)
                    if cut != Cut::Never
                        && matches!(
                            error.kind(),
                            ErrorKind::AlreadyDefined
                                | ErrorKind::NotDefined
                                | ErrorKind::PartialCreate
                        ) =>
                {
                    partial::discard(&self.store, &common::name(&name), LONG)
                        .unwrap()
                        .done()
                        .unwrap();
                }
                Err(error) => panic!("{error}"),
            }
        }
        match call {
            Call::Snapshot(_) => {
                let taken = lxc_rs::layout::snapshots(&self.dir(&name)).unwrap().len()
                    - model.snapshots.len();
                assert!(
                    taken == 1 || taken == 2 && cut != Cut::Never,
                    "{taken} new snapshots"
                );
                model.snapshots.extend(vec![model.tree.clone(); taken]);
            }
            Call::Restore(_) => model.tree = model.snapshots.last().unwrap().clone(),
            Call::Clone(..) | Call::RestoreAs(..) => {
                let clone = self.clone_of(&name, &to, call);
                self.containers.insert(to.clone(), clone);
            }
            Call::Rename(..) | Call::Destroy(_) => drop(self.containers.remove(&name)),
        }
        match call {
            Call::Rename(..) => drop(self.containers.insert(to, model)),
            Call::Destroy(_) => {}
            _ => drop(self.containers.insert(name, model)),
        }
    }

    /// The model of a new clone. It also checks the clone's own names.
    fn clone_of(&self, original: &str, name: &str, call: Call) -> Model {
        let mut model = self.containers[original].clone();
        let snapshots = std::mem::take(&mut model.snapshots);
        match call {
            Call::RestoreAs(..) => model.tree = snapshots.last().unwrap().clone(),
            Call::Clone(.., How::Overlay) => model.base = model.base.or(Some(original.to_owned())),
            _ => {}
        }
        model.limit = None;
        let dir = self.dir(name);
        assert_eq!(fs::read_to_string(HOST_FILE).unwrap(), "the host's");
        assert_eq!(item(&dir, "lxc.uts.name").as_deref(), Some(name));
        assert_eq!(item(&dir, "lxc.net.10.veth.pair"), None);
        let mut seen = with_root(&dir, observe::tree);
        let own = ["etc/hostname", "etc/identity"].map(PathBuf::from);
        for file in &own[..1 + usize::from(model.features.contains(Features::HOOK))] {
            let described = seen.remove(file).unwrap();
            assert!(
                described.ends_with(&format!(" {name}")),
                "{file:?} of {name} is {described}"
            );
            model.tree.insert(file.clone(), described);
        }
        model
    }

    fn judge(&self) {
        assert_eq!(fs::read_to_string(HOST_FILE).unwrap(), "the host's");
        let entries = fs::read_dir(self.store.as_path()).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
        names.sort();
        assert_eq!(
            names,
            Vec::from_iter(self.containers.keys().cloned()),
            "the entries of the lxcpath"
        );
        for (name, model) in &self.containers {
            let (dir, container) = (
                self.dir(name),
                Container::open(&self.store, name.as_str()).unwrap(),
            );
            assert_eq!(
                with_root(&dir, observe::tree),
                model.tree,
                "the files of {name}"
            );
            let snapshots = container.snapshots().unwrap();
            let trees = Vec::from_iter(
                snapshots
                    .iter()
                    .map(|snapshot| with_root(&snapshot.dir, observe::tree)),
            );
            assert_eq!(trees, model.snapshots, "the snapshots of {name}");
            if let Some(limit) = model.limit {
                assert_eq!(
                    observe::quota(&dir.join("rootfs")),
                    (limit.to_string(), "1/7".to_owned()),
                    "the quota of {name}"
                );
            }
            if model.features.contains(Features::INCLUDE) {
                let fstab = item(&dir, "lxc.mount.fstab").unwrap();
                let mounted = fs::read_to_string(&fstab).unwrap();
                let log = container.config_item("lxc.log.file").unwrap().unwrap();
                for path in [Path::new(&fstab), Path::new(&mounted), Path::new(&log)] {
                    assert!(path.starts_with(&dir), "{name} uses {path:?}");
                }
            }
        }
        eventually("threads and descriptors return", || {
            (observe::resources().iter().zip(self.resources)).all(|(now, before)| *now <= before)
        });
        common::no_children();
    }
}

fn make(
    store: &LxcPath,
    (name, model): (&str, &Model),
    to: &str,
    call: Call,
    deadline: Duration,
) -> Result<()> {
    if let Call::Destroy(1 | 3) = call {
        return Container::ensure_destroyed(store, &name.parse()?, deadline).map(drop);
    }
    let container = Container::open(store, name)?;
    let snapshot = format!("snap{}", model.snapshots.len().saturating_sub(1));
    let options = match call {
        Call::Clone(.., How::Copy) => CloneOptions::new().copy(),
        Call::Clone(.., How::Overlay) => CloneOptions::new().snapshot_by("overlay"),
        _ if model.base.is_some() => CloneOptions::new().snapshot_by("overlay"),
        _ => CloneOptions::new(),
    };
    match call {
        Call::Clone(..) => container
            .clone_to(to.parse()?, &options, deadline)?
            .done()
            .map(drop),
        Call::Snapshot(_) => container
            .snapshot(&SnapshotOptions::new().allow_copy(), deadline)?
            .done()
            .map(drop),
        Call::Restore(_) => container
            .restore_snapshot(&snapshot, &RestoreOptions::new().allow_copy(), deadline)?
            .done(),
        Call::RestoreAs(..) => container
            .restore_snapshot_as(&snapshot, to.parse()?, &options, deadline)?
            .done()
            .map(drop),
        Call::Rename(..) => container.rename(to.parse()?, deadline)?.done().map(drop),
        Call::Destroy(_) => container.destroy_with_snapshots(deadline)?.done(),
    }
}

/// Makes the attempt that is cut off. True if it is known to have succeeded.
fn cut_off(
    cut: Cut,
    container: &AsyncContainer,
    attempt: impl Fn(Duration) -> Result<()> + Clone + Send + 'static,
) -> bool {
    let late = |result: Result<()>| {
        result
            .inspect_err(|error| assert_eq!(error.kind(), ErrorKind::Timeout, "{error}"))
            .is_ok()
    };
    match cut {
        Cut::Never => false,
        Cut::Dropped(milliseconds) => {
            let change = || {
                let attempt = attempt.clone();
                container.change(LONG, move |_, left| attempt(left))
            };
            let runtime = tokio::runtime::Builder::new_current_thread()
                // With I/O, tokio would keep a pair of descriptors for signals for ever.
                .enable_time()
                .build();
            let result = runtime.unwrap().block_on(async {
                match tokio::time::timeout(Duration::from_millis(milliseconds), change()).await {
                    Ok(result) => result,
                    Err(_) => change().await,
                }
            });
            let is_repeated = |error: &lxc_rs::Error| {
                matches!(
                    error.kind(),
                    ErrorKind::AlreadyDefined | ErrorKind::NotDefined
                )
            };
            assert!(result.as_ref().err().is_none_or(is_repeated), "{result:?}");
            true
        }
        Cut::InHook => {
            fs::write(SLOW, "").unwrap();
            let result = attempt(Duration::from_millis(500));
            fs::remove_file(SLOW).unwrap();
            late(result)
        }
        Cut::Frozen => {
            let freeze = |flag| oracle("fsfreeze", &[flag, common::mounted().to_str().unwrap()]);
            // Opening a container with a log file writes, which no deadline limits.
            let (sender, receiver) = std::sync::mpsc::channel::<()>();
            freeze("-f");
            let result = std::thread::scope(|scope| {
                scope.spawn(move || (receiver.recv_timeout(Duration::from_secs(3)), freeze("-u")));
                let result = attempt(Duration::ZERO);
                drop(sender);
                result
            });
            late(result)
        }
        Cut::Killed(milliseconds) => {
            #[allow(unsafe_code, reason = "the child is killed in the middle of a call")]
            // SAFETY: the last judgement has waited for the library's threads, and the harness's holds no lock.
            let ForkResult::Parent { child } = unsafe { fork() }.unwrap() else {
                let _ = attempt(LONG);
                loop {
                    std::thread::park();
                }
            };
            std::thread::sleep(Duration::from_millis(milliseconds));
            kill(child, Signal::SIGKILL).unwrap();
            waitpid(child, None).unwrap();
            false
        }
    }
}
