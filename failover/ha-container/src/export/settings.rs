//! An archive's settings as LXC's keys, with the conversions that all formats share.

use std::net::IpAddr;

use node_ops::links::MacAddress;
use node_ops::shown;
use serde::{Deserialize, Serialize};

/// The period of `cpu.max`, in microseconds.
const CPU_PERIOD: f64 = 100_000.0;

/// What an archive says about its container. Only numbers and checked names become settings, so an archive cannot make
/// the host run or mount anything. Of a setting that may hold a secret, only the name is repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Export {
    /// The MAC address of its first interface.
    pub mac: Option<[u8; 6]>,
    /// The static addresses that the files in the container give that interface.
    pub addresses: Vec<IpAddr>,
    /// Whether it ran in a user namespace.
    pub unprivileged: bool,
    /// The architecture of its programs, if this host has another.
    pub foreign_architecture: Option<String>,
    /// LXC's keys and values for its limits and features. Those of the first interface begin with `lxc.net.0.`.
    pub settings: Vec<(String, String)>,
    /// The data, devices and networks that it had, and that an import lacks.
    pub lacks: Vec<String>,
    /// Its other settings that were not converted.
    pub ignored: Vec<String>,
}

impl Export {
    pub(super) fn set(&mut self, key: &str, value: &dyn ToString) {
        self.settings.push((key.to_owned(), value.to_string()));
    }

    /// Names the settings that loosen the confinement, instead of converting them.
    pub(super) fn withhold_privileges(&mut self) {
        let loosens = |key: &str| key.starts_with("lxc.apparmor.") || key.starts_with("lxc.mount.");
        for (key, value) in std::mem::take(&mut self.settings) {
            match loosens(&key) {
                true => self.lack(
                    &key,
                    &format!("{value} (vzdump has not written this pct.conf)"),
                ),
                false => self.settings.push((key, value)),
            }
        }
    }

    pub(super) fn lack(&mut self, key: &str, value: &str) {
        self.lacks
            .push(shown(&format!("{key}: {value}")).to_string());
    }

    pub(super) fn lack_unseen(&mut self, key: &str) {
        self.lacks.push(shown(key).to_string());
    }

    pub(super) fn ignore_unseen(&mut self, key: &str) {
        self.ignored.push(shown(key).to_string());
    }

    /// Converts a setting of its first process, which is `key` in LXC's terms. Returns whether it is one.
    pub(super) fn init(&mut self, key: &str, value: &str) -> bool {
        let is_valid = match key {
            "lxc.init.cmd" | "lxc.init.cwd" => !value.contains(char::is_control),
            "lxc.init.uid" | "lxc.init.gid" => value.parse::<u16>().is_ok(),
            "lxc.signal.halt" => value.chars().all(|c| c.is_ascii_alphanumeric() || c == '+'),
            _ => false,
        };
        if is_valid && !value.is_empty() && (key, value) != ("lxc.init.cmd", "/sbin/init") {
            self.set(key, &value);
        }
        is_valid
    }

    /// Takes the name that Debian or the kernel has for it.
    pub(super) fn architecture(&mut self, name: &str) {
        let (host, is_32_bit) = match name {
            "amd64" | "x86_64" => ("x86_64", false),
            "i386" | "i686" => ("x86_64", true),
            "arm64" | "aarch64" => ("aarch64", false),
            "armhf" | "armv7l" => ("aarch64", true),
            "riscv64" => ("riscv64", false),
            _ => return,
        };
        if host != std::env::consts::ARCH {
            self.foreign_architecture = Some(name.to_owned());
        } else if is_32_bit {
            self.set("lxc.arch", &"linux32");
        }
    }

    pub(super) fn ignore(&mut self, key: &str, value: &str) {
        self.ignored
            .push(shown(&format!("{key}: {value}")).to_string());
    }

    /// Sets a cgroup's file to `number`, which is `None` if `value` was not understood.
    pub(super) fn limit(&mut self, file: &str, number: Option<u64>, (key, value): (&str, &str)) {
        match number {
            Some(number) => self.set(&format!("lxc.cgroup2.{file}"), &number),
            None => self.ignore(key, value),
        }
    }

    /// Limits it to the time of so many CPUs.
    pub(super) fn limit_cpus(&mut self, cpus: f64) {
        // The kernel accepts no less than a millisecond.
        let quota = (cpus * CPU_PERIOD).clamp(1e3, 1e10);
        self.set("lxc.cgroup2.cpu.max", &format!("{quota:.0} {CPU_PERIOD}"));
    }

    pub(super) fn allow_nesting(&mut self) {
        self.set("lxc.apparmor.allow_nesting", &1);
    }

    /// Converts a property that both formats give an interface. Returns whether it is one.
    pub(super) fn interface(&mut self, property: &str, value: &str) -> bool {
        let is_name = (1..16).contains(&value.len())
            && value
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        match (property, value.parse::<MacAddress>()) {
            ("hwaddr", Ok(mac)) if mac.octets()[0] & 1 == 0 => self.mac = Some(mac.octets()),
            ("name", _) if value == "eth0" => {}
            ("name", _) if is_name => self.set("lxc.net.0.name", &value),
            ("mtu", _) if value.parse::<u16>().is_ok() => self.set("lxc.net.0.mtu", &value),
            _ => return false,
        }
        true
    }
}
