//! Compares one container's settings with the links, files, id ranges and kernel features of a
//! host.

use std::fs::{self, File};
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::preflight::requirements::public_setting;
use bounded_read::Limit;
use ha_container::{MountEntry, Role, Usage, is_command};
use nix::unistd::{AccessFlags, access};
use node_ops::links::Link;

use super::paths::{located, resolve_in};
use crate::preflight::requirements::leads_into;
use ha_core::finding::{Code, Finding};
use ha_core::model::preflight::Setting;

/// Hooks that do not run on the host when a container starts or stops.
const OTHER_HOOKS: [&str; 3] = ["lxc.hook.start", "lxc.hook.clone", "lxc.hook.destroy"];

const COPY: &str = "copy it from the active node";

pub(super) struct Machine {
    /// Where `etc`, `proc`, `sys` and the system's programs are.
    root: PathBuf,
    /// `None` if they cannot be listed, which the facts report.
    links: Option<Vec<Link>>,
    /// The stores' mount points. Paths below them arrive with the store.
    pub(super) stores: Vec<PathBuf>,
    /// If `root` is only a copy of some of the host's files: the copies of all nodes.
    trees: Option<Vec<PathBuf>>,
}

impl Machine {
    pub(super) fn this(mounts: &[PathBuf]) -> Self {
        let real = |m: &PathBuf| m.canonicalize().unwrap_or_else(|_| m.clone());
        Machine {
            root: "/".into(),
            links: node_ops::links::list().ok(),
            stores: mounts.iter().map(real).collect(),
            trees: None,
        }
    }

    /// The host of which `root`, one of `trees`, is a partial copy.
    pub(super) fn copied(root: &Path, trees: &[PathBuf], mounts: &[PathBuf]) -> Self {
        Machine {
            root: root.to_owned(),
            links: None,
            stores: mounts.iter().map(|m| resolve_in(root, m)).collect(),
            trees: Some(trees.to_vec()),
        }
    }

    /// What a container needs and this host lacks, as errors. What a copy of the host cannot show is a warning.
    /// `includes` are included files that `usage` does not name.
    pub(super) fn unmet(&self, subject: &str, usage: &Usage, includes: &[PathBuf]) -> Vec<Finding> {
        let mut check = Check {
            machine: self,
            subject,
            usage,
            findings: Vec::new(),
        };
        let settings = usage.settings().iter();
        for setting in settings.filter_map(|s| public_setting(&s.key, s.value.to_str()?)) {
            check.setting(&setting);
        }
        if let Some(root) = usage.paths().iter().rfind(|used| used.role == Role::Root) {
            let remedy = "create the symbolic link into the store as on the active node";
            check.require("root file system", &root.path, remedy);
        }
        usage.mounts().iter().for_each(|mount| check.mount(mount));
        for file in includes {
            check.require("lxc.include", file, COPY);
        }
        check.apparmor();
        check.findings
    }

    /// Where a path of the host can be read.
    fn locate(&self, path: &Path) -> PathBuf {
        match self.trees {
            Some(_) => located(&self.root, path),
            None => path.to_owned(),
        }
    }

    /// Whether a defect of `file` that is seen here is a defect of the host.
    ///
    /// A copy may just leave out a file, or lose its mode. So it counts only if it has the file's directory, and if the
    /// same file `is_good` in another node's copy, which shows that such files were copied.
    fn proves_defect(&self, file: &Path, is_good: impl Fn(&Path) -> bool) -> bool {
        self.trees.as_ref().is_none_or(|trees| {
            file.parent().is_some_and(|dir| self.locate(dir).is_dir())
                && trees.iter().any(|root| is_good(&located(root, file)))
        })
    }

    fn read(&self, file: &str) -> Option<String> {
        bounded_read::read_to_string(self.root.join(file), Limit::CONFIG).ok()
    }

    fn has_program(&self, name: &str) -> bool {
        let dirs = [
            "usr/bin",
            "usr/sbin",
            "bin",
            "sbin",
            "usr/local/bin",
            "usr/local/sbin",
        ];
        dirs.iter()
            .any(|dir| self.root.join(dir).join(name).is_file())
    }
}

struct Check<'a> {
    machine: &'a Machine,
    subject: &'a str,
    usage: &'a Usage,
    findings: Vec<Finding>,
}

impl<'a> Check<'a> {
    fn setting(&mut self, Setting { key, value }: &Setting) {
        let path = Path::new(value);
        match key.split('.').collect::<Vec<_>>()[..] {
            ["lxc", "net", number, "link"] => self.link(number, value),
            ["lxc", "mount", "fstab"] | ["lxc", "seccomp", "profile"] => {
                _ = self.require(key, path, COPY)
            }
            ["lxc", "rootfs", "mount"] => _ = self.require(key, path, "create the directory"),
            ["lxc", "console", "logfile"] => {
                let dir = path.parent().unwrap_or(path);
                self.require("console log directory", dir, "create it");
            }
            ["lxc", "idmap"] => self.id_range(value),
            ["lxc", "cgroup2", controller, ..] => self.controller(key, controller),
            _ if is_command(key) && !OTHER_HOOKS.contains(&key.as_str()) => self.hook(key, value),
            _ => {}
        }
    }

    fn get(&self, key: &str) -> Option<&'a str> {
        self.usage.value(key)?.to_str()
    }

    fn report(&mut self, code: Code, what: String, remedy: &str) {
        let finding = Finding::error(code, self.subject, what, remedy);
        if !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }

    fn missing(&mut self, what: String, remedy: &str) {
        self.report(Code::RequirementMissing, what, remedy);
    }

    /// Reports a need that only the running host can show, if this is a copy. Returns whether it is one.
    fn skipped_in_copy(&mut self, what: &str) -> bool {
        let is_copy = self.machine.trees.is_some();
        let remedy = "run `doctor` without `--tree` on a node";
        self.findings.extend(
            is_copy.then(|| Finding::warning(Code::CannotBeRead, self.subject, what, remedy)),
        );
        is_copy
    }

    /// Reports a host path that does not exist. Returns whether it exists.
    fn require(&mut self, what: &str, path: &Path, remedy: &str) -> bool {
        let machine = self.machine;
        if path.is_relative() {
            return false;
        }
        let Err(e) = fs::metadata(machine.locate(path)) else {
            return true;
        };
        let is_in_store = match machine.trees {
            Some(_) => {
                let real = resolve_in(&machine.root, path);
                machine.stores.iter().any(|store| real.starts_with(store))
            }
            None => leads_into(path, &machine.stores),
        };
        if is_in_store {
            return false;
        }
        let what = format!("{what} {}", path.display());
        if machine.proves_defect(path, Path::exists) {
            self.missing(format!("{what}: {e}"), remedy);
        } else {
            self.skipped_in_copy(&what);
        }
        false
    }

    fn link(&mut self, number: &str, name: &str) {
        let part = |part: &str| self.get(&format!("lxc.net.{number}.{part}"));
        let Some(kind) = part("type") else {
            return;
        };
        let bridged = kind == "veth" && part("veth.mode") != Some("router");
        if !bridged && !["macvlan", "ipvlan", "vlan", "phys"].contains(&kind) {
            return;
        }
        let (code, what) = match bridged {
            true => (Code::BridgeMissing, format!("bridge {name}")),
            false => (Code::RequirementMissing, format!("{kind} interface {name}")),
        };
        let Some(links) = &self.machine.links else {
            // For a copy, the caller finds the bridges in the network configuration.
            if !bridged {
                self.skipped_in_copy(&what);
            }
            return;
        };
        let create = "configure it as on the active node";
        let Some(link) = links.iter().find(|link| link.name == name) else {
            if !bridged {
                return self.report(code, format!("{what} does not exist"), create);
            }
            let container = self.subject.trim_start_matches("container ");
            let missing = ha_core::model::readiness::bridges([(container, name)], |_| false);
            return missing
                .into_iter()
                .for_each(|f| self.report(f.code, f.evidence, &f.remedy));
        };
        // Open vSwitch forwards while its own port is down, and a `phys` interface is configured in the container.
        let open_vswitch = bridged && link.kind.as_deref() == Some("openvswitch");
        if bridged && !link.is_bridge() {
            self.report(code, format!("interface {name} is not a bridge"), create);
        } else if open_vswitch && !self.machine.has_program("ovs-vsctl") {
            self.missing(
                format!("{what} needs ovs-vsctl"),
                "install openvswitch-switch",
            );
        } else if !link.up && !open_vswitch && kind != "phys" {
            let remedy = format!("run `ip link set {name} up`");
            self.report(code, format!("{what} is down"), &remedy);
        }
    }

    fn mount(&mut self, mount: &MountEntry) {
        let (path, bind) = (&mount.source, mount.is_bind());
        let (source, has) = (path.display(), |option| mount.has(option));
        if has("optional") || has("relative") || !(bind || path.starts_with("/dev")) {
            return;
        }
        let remedy = "provide it as on the active node";
        if !self.require("mount source", path, remedy) || !bind {
            return;
        }
        let path = self.machine.locate(path);
        if has("create=dir") && !path.is_dir() {
            self.missing(format!("mount source {source} is not a directory"), remedy);
        } else if has("create=file") && path.is_dir() {
            self.missing(format!("mount source {source} is a directory"), remedy);
        }
    }

    fn hook(&mut self, key: &str, program: &str) {
        let path = Path::new(program);
        // Only the shell knows what such a word stands for.
        let expands = program.contains(|c| "$`\\\"';&|<>*?[".contains(c));
        if expands || !self.require(key, path, COPY) {
            return;
        }
        let file = self.machine.locate(path);
        if !is_executable(&file) {
            if !self.machine.proves_defect(path, is_executable) {
                self.skipped_in_copy(&format!("the mode of {key} {program}"));
                return;
            }
            let remedy = "make it an executable file on a file system without `noexec`";
            return self.missing(format!("{key} {program} is not executable"), remedy);
        }
        let mut head = Vec::new();
        let _ = File::open(file).and_then(|file| file.take(256).read_to_end(&mut head));
        let head = String::from_utf8_lossy(&head);
        let shebang = head.lines().next().and_then(|line| line.strip_prefix("#!"));
        if let Some(interpreter) = shebang.and_then(|line| line.split_whitespace().next()) {
            let what = format!("{key} {program}: interpreter");
            self.require(&what, Path::new(interpreter), "install it");
        }
    }

    fn id_range(&mut self, map: &str) {
        let machine = self.machine;
        let limit = machine.read("proc/sys/user/max_user_namespaces");
        if !self.skipped_in_copy("user namespaces") && limit.is_none_or(|limit| limit.trim() == "0")
        {
            let what = "lxc.idmap needs user namespaces, which are disabled";
            self.missing(what.into(), "raise the sysctl user.max_user_namespaces");
        }
        let [kind @ ("u" | "g"), _, first, count] = map.split_whitespace().collect::<Vec<_>>()[..]
        else {
            return;
        };
        // liblxc uses newuidmap and newgidmap if they are installed, and they hold even root to its ranges.
        let nsswitch = machine.read("etc/nsswitch.conf").unwrap_or_default();
        let remote = |line: &str| line.starts_with("subid:") && !line.contains("files");
        // A copy has no programs, and the package lxc recommends these.
        let is_limited = machine.trees.is_some() || machine.has_program(&format!("new{kind}idmap"));
        let Some(ids) = range(first, count).filter(|ids| ids.start > 0) else {
            return;
        };
        let file = format!("/etc/sub{kind}id");
        let has_ids = |table: &Path| {
            let table = bounded_read::read_to_string(table, Limit::CONFIG);
            delegated(&table.unwrap_or_default(), ids.clone())
        };
        if !is_limited
            || nsswitch.lines().any(remote)
            || has_ids(&located(&machine.root, file.as_ref()))
        {
            return;
        }
        if machine.proves_defect(file.as_ref(), has_ids) {
            self.missing(
                format!("{file} does not give root the ids of `lxc.idmap = {map}`"),
                &format!("add the line `root:{first}:{count}` to {file}"),
            );
        } else {
            self.skipped_in_copy(&format!("the ids {first}:{count} in {file}"));
        }
    }

    fn controller(&mut self, key: &str, controller: &str) {
        if ["cgroup", "devices"].contains(&controller)
            || self.skipped_in_copy(&format!("the cgroup controller {controller}"))
        {
            return;
        }
        let Some(available) = self.machine.read("sys/fs/cgroup/cgroup.controllers") else {
            return;
        };
        if !available.split_whitespace().any(|name| name == controller) {
            let what = format!("{key} needs the cgroup controller {controller}");
            self.missing(what, "boot the same kernel and options as the active node");
        }
    }

    fn apparmor(&mut self) {
        let machine = self.machine;
        let profile = self.get("lxc.apparmor.profile");
        if let Some(name) = profile.filter(|name| !["unconfined", "unchanged"].contains(name)) {
            self.skipped_in_copy(&format!("the AppArmor profile {name}"));
        }
        let enabled = machine.read("sys/module/apparmor/parameters/enabled");
        // Without AppArmor, liblxc ignores the profile.
        if machine.trees.is_some() || enabled.is_none_or(|enabled| enabled.trim() != "Y") {
            return;
        }
        match profile.unwrap_or("lxc-container-default-cgns") {
            "generated" if !machine.has_program("apparmor_parser") => {
                let what = "its generated AppArmor profile needs apparmor_parser";
                self.missing(what.into(), "install the package apparmor");
            }
            "generated" | "unconfined" | "unchanged" => {}
            stack => {
                let profile = stack.split("//&").next().unwrap_or(stack);
                let is_it = |line: &str| line.rsplit_once(" (").is_some_and(|(n, _)| n == profile);
                let loaded = machine.read("sys/kernel/security/apparmor/profiles");
                if profile != "unconfined" && loaded.is_some_and(|all| !all.lines().any(is_it)) {
                    self.missing(
                        format!("AppArmor profile {profile} is not loaded"),
                        "install the profile in /etc/apparmor.d, then run `systemctl reload apparmor`",
                    );
                }
            }
        }
    }
}

fn is_executable(file: &Path) -> bool {
    file.is_file() && access(file, AccessFlags::X_OK).is_ok()
}

fn range(first: &str, count: &str) -> Option<Range<u64>> {
    let first: u64 = first.parse().ok()?;
    Some(first..first.checked_add(count.parse().ok()?)?)
}

/// Whether root's lines in a subuid or subgid file together cover `ids`.
fn delegated(table: &str, mut ids: Range<u64>) -> bool {
    let of_root = |line: &str| match line.trim().split(':').collect::<Vec<_>>()[..] {
        ["root" | "0", first, count] => range(first, count),
        _ => None,
    };
    let ranges: Vec<_> = table.lines().filter_map(of_root).collect();
    while let Some(range) = ranges.iter().find(|range| range.contains(&ids.start)) {
        ids.start = range.end;
    }
    ids.is_empty()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The findings for a configuration on a host with these files.
    fn unmet(files: &[(&str, &str)], config: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let machine = Machine {
            root: dir.path().to_owned(),
            links: Some(Vec::new()),
            stores: Vec::new(),
            trees: None,
        };
        let usage = Usage::of("/".as_ref(), &lxc_rs::ConfigFile::parse(config.as_bytes()));
        let findings = machine.unmet("app", &usage, &[]).into_iter();
        findings.map(|f| f.evidence).collect()
    }

    #[test]
    fn missing_apparmor_profile_is_reported_only_if_apparmor_is_enabled() {
        let on = ("sys/module/apparmor/parameters/enabled", "Y\n");
        let loaded = ("sys/kernel/security/apparmor/profiles", "web (enforce)\n");
        for (profile, found) in [
            ("web", false),
            ("unconfined", false),
            ("we", true),
            ("", true),
            ("generated", true),
        ] {
            let config = format!("lxc.apparmor.profile={profile}");
            assert_eq!(unmet(&[], &config), "");
            assert_eq!(
                !unmet(&[on, loaded], &config).is_empty(),
                found,
                "{profile}"
            );
        }
        let parser = ("sbin/apparmor_parser", "");
        assert_eq!(unmet(&[on, parser], "lxc.apparmor.profile=generated"), "");
    }

    #[test]
    fn later_lxc_net_lines_override_or_clear_the_required_bridge() {
        let net = "lxc.net.1.type=veth\nlxc.net.1.link=a\nlxc.net.1.link=b";
        assert_eq!(unmet(&[], net), "bridge b does not exist");
        for last in ["lxc.net=", "lxc.net.1=", "lxc.net.1.veth.mode=router"] {
            assert_eq!(unmet(&[], &format!("{net}\n{last}")), "", "{last}");
        }
    }

    #[test]
    fn missing_cgroup_controller_is_an_unmet_requirement() {
        let files = [("sys/fs/cgroup/cgroup.controllers", "cpu pids\n")];
        assert_eq!(
            unmet(&files, "lxc.cgroup2.devices.deny=a\nlxc.cgroup2.pids.max=9"),
            ""
        );
        assert!(unmet(&files, "lxc.cgroup2.memory.max=1G").ends_with("controller memory"));
    }

    #[test]
    fn adjacent_subordinate_id_ranges_of_root_together_cover_an_id_map() {
        let table = "0:200:100\nroot:100:100\nann:300:100\nroot:x:1\nroot:9:18446744073709551615";
        assert!(delegated(table, 100..300));
        assert!(!delegated(table, 100..301) && !delegated(table, 99..101));
    }
}
