//! Compares one container's settings with the links, files, id ranges and kernel features of a
//! host.

use std::fs::{self, File};
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use ha_container::{MountEntry, Role, Usage, is_command};
use nix::unistd::{AccessFlags, access};
use node_ops::links::Link;

use crate::base::finding::{Code, Finding};
use crate::model::preflight::Setting;
use crate::preflight::requirements::leads_into;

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
}

impl Machine {
    pub(super) fn this(mounts: &[PathBuf]) -> Self {
        let real = |m: &PathBuf| m.canonicalize().unwrap_or_else(|_| m.clone());
        Machine {
            root: "/".into(),
            links: node_ops::links::list().ok(),
            stores: mounts.iter().map(real).collect(),
        }
    }

    /// What a container needs and this host lacks.
    pub(super) fn unmet(&self, subject: &str, usage: &Usage) -> Vec<Finding> {
        let mut check = Check {
            machine: self,
            subject,
            usage,
            findings: Vec::new(),
        };
        let settings = usage.settings().iter();
        for setting in settings.filter_map(|s| Setting::public(&s.key, s.value.to_str()?)) {
            check.setting(&setting);
        }
        if let Some(root) = usage.paths().iter().rfind(|used| used.role == Role::Root) {
            let remedy = "create the symbolic link into the store as on the active node";
            check.require("root file system", &root.path, remedy);
        }
        usage.mounts().iter().for_each(|mount| check.mount(mount));
        check.apparmor();
        check.findings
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

    /// Reports a host path that does not exist. Returns whether it exists.
    fn require(&mut self, what: &str, path: &Path, remedy: &str) -> bool {
        if path.is_relative() {
            return false;
        }
        let Err(e) = fs::metadata(path) else {
            return true;
        };
        if !leads_into(path, &self.machine.stores) {
            self.missing(format!("{what} {}: {e}", path.display()), remedy);
        }
        false
    }

    fn link(&mut self, number: &str, name: &str) {
        let part = |part: &str| self.get(&format!("lxc.net.{number}.{part}"));
        let (Some(links), Some(kind)) = (&self.machine.links, part("type")) else {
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
        let create = "configure it as on the active node";
        let Some(link) = links.iter().find(|link| link.name == name) else {
            if !bridged {
                return self.report(code, format!("{what} does not exist"), create);
            }
            let container = self.subject.trim_start_matches("container ");
            let missing = crate::model::readiness::bridges([(container, name)], |_| false);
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
        let remedy = "provide it as on the active node, or mark the mount entry `optional`";
        if !self.require("mount source", path, remedy) || !bind {
            return;
        }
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
        if !path.is_file() || access(path, AccessFlags::X_OK).is_err() {
            let remedy = "make it an executable file on a file system without `noexec`";
            return self.missing(format!("{key} {program} is not executable"), remedy);
        }
        let mut head = Vec::new();
        let _ = File::open(path).and_then(|file| file.take(256).read_to_end(&mut head));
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
        if limit.is_none_or(|limit| limit.trim() == "0") {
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
        if !machine.has_program(&format!("new{kind}idmap")) || nsswitch.lines().any(remote) {
            return;
        }
        let file = format!("etc/sub{kind}id");
        let table = machine.read(&file).unwrap_or_default();
        if range(first, count).is_some_and(|ids| ids.start > 0 && !delegated(&table, ids)) {
            self.missing(
                format!("/{file} does not give root the ids of `lxc.idmap = {map}`"),
                &format!("add the line `root:{first}:{count}` to /{file}"),
            );
        }
    }

    fn controller(&mut self, key: &str, controller: &str) {
        let Some(available) = self.machine.read("sys/fs/cgroup/cgroup.controllers") else {
            return;
        };
        let mut available = available.split_whitespace().chain(["cgroup", "devices"]);
        if !available.any(|name| name == controller) {
            let what = format!("{key} needs the cgroup controller {controller}");
            self.missing(what, "boot the same kernel and options as the active node");
        }
    }

    fn apparmor(&mut self) {
        let machine = self.machine;
        let enabled = machine.read("sys/module/apparmor/parameters/enabled");
        // Without AppArmor, liblxc ignores the profile.
        if enabled.is_none_or(|enabled| enabled.trim() != "Y") {
            return;
        }
        let profile = self.get("lxc.apparmor.profile");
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
        };
        let usage = Usage::of("/".as_ref(), &lxc_rs::ConfigFile::parse(config.as_bytes()));
        let findings = machine.unmet("app", &usage).into_iter();
        findings.map(|f| f.evidence).collect()
    }

    #[test]
    fn apparmor_profiles_matter_only_with_apparmor() {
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
    fn later_lines_replace_and_clear_earlier_ones() {
        let net = "lxc.net.1.type=veth\nlxc.net.1.link=a\nlxc.net.1.link=b";
        assert_eq!(unmet(&[], net), "bridge b does not exist");
        for last in ["lxc.net=", "lxc.net.1=", "lxc.net.1.veth.mode=router"] {
            assert_eq!(unmet(&[], &format!("{net}\n{last}")), "", "{last}");
        }
    }

    #[test]
    fn cgroup_controllers() {
        let files = [("sys/fs/cgroup/cgroup.controllers", "cpu pids\n")];
        assert_eq!(
            unmet(&files, "lxc.cgroup2.devices.deny=a\nlxc.cgroup2.pids.max=9"),
            ""
        );
        assert!(unmet(&files, "lxc.cgroup2.memory.max=1G").ends_with("controller memory"));
    }

    #[test]
    fn adjacent_id_ranges_add_up() {
        let table = "0:200:100\nroot:100:100\nann:300:100\nroot:x:1\nroot:9:18446744073709551615";
        assert!(delegated(table, 100..300));
        assert!(!delegated(table, 100..301) && !delegated(table, 99..101));
    }
}
