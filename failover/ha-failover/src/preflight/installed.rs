//! Checks that this host has the programs, files and disks that the configuration names.

use std::fs;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use nix::unistd::{AccessFlags, access};

use ha_core::finding::{Code, Finding};
use ha_core::human;
use ha_core::model::facts::Conf;
use ha_core::placement::{Resource, listed};

pub(super) fn hooks(resource: &Resource) -> impl Iterator<Item = Finding> {
    resource.hooks.commands().filter_map(|(key, command)| {
        let program = Path::new(command.program());
        let cause = if program.starts_with(&resource.mount) {
            "it is inside the store"
        } else {
            access(program, AccessFlags::X_OK).err()?.desc()
        };
        Some(Finding::error(
            Code::RequirementMissing,
            format!("{key} hook"),
            format!("{} cannot be run: {cause}", program.display()),
            "install it on a local file system of every node, and make it executable",
        ))
    })
}

pub(crate) fn fence_programs(resource: &Resource) -> Vec<Finding> {
    let runs = |path: &Path| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    let finding = |program: &Path| {
        Finding::error(
            Code::ProgramMissing,
            program.display().to_string(),
            format!("{} is missing or not executable", program.display()),
            match fence_packages(program, debian_release()) {
                Some(packages) => format!(
                    "run `apt install --no-install-recommends {packages}`, or correct the agent's name"
                ),
                None => "install it, or correct [resource.fence]: without it a takeover is refused"
                    .into(),
            },
        )
    };
    let mut programs = resource.fence.programs();
    programs.dedup();
    programs.retain(|program| program.is_absolute() && !runs(program));
    programs.into_iter().map(finding).collect()
}

fn debian_release() -> Option<u32> {
    let version = bounded_read::read_to_string("/etc/debian_version", Limit::CONFIG).ok()?;
    version.trim().split('.').next()?.parse().ok()
}

/// Debian 13 has a package for each agent. Its `fence-agents` installs hundreds.
fn fence_packages(program: &Path, debian: Option<u32>) -> Option<String> {
    let agent = program
        .strip_prefix("/usr/sbin")
        .ok()?
        .to_str()?
        .strip_prefix("fence_")?;
    let family = match agent {
        "virt" | "xvm" => return Some("fence-virt".into()),
        "idrac" | "ilo3" | "ilo4" | "ilo5" | "imm" | "ipmilanplus" => "ipmilan",
        "ilo3_ssh" | "ilo4_ssh" | "ilo5_ssh" => "ilo_ssh",
        "ilo" => "ilo2",
        "epsr2" => "eps",
        "lindypdu" => "lindy_pdu",
        "tripplite_snmp" => "apc_snmp",
        "zvmip" => "zvm",
        other => other,
    };
    let package = if debian? < 13 {
        "fence-agents".into()
    } else {
        format!("fence-agents-{}", family.replace('_', "-"))
    };
    Some(if family == "ipmilan" {
        package + " ipmitool"
    } else {
        package
    })
}

pub(super) fn credentials(resource: &Resource) -> impl Iterator<Item = Finding> {
    let missing = resource
        .credentials()
        .into_iter()
        .filter(|path| !path.is_file());
    missing.map(|path| {
        let path = path.display().to_string();
        Finding::error(
            Code::CannotBeRead,
            path,
            "there is no such file",
            "copy it to every node first",
        )
    })
}

/// The backing devices of drbd.conf that do not exist. The resource could not come up again.
pub(crate) fn disks(conf: &Conf, resource: &Resource) -> Vec<Finding> {
    let finding = |disk: &PathBuf| {
        let whole = node_ops::partitions::split_name(disk).map(|(whole, _)| whole);
        let (evidence, remedy) = match whole.filter(|whole| whole.exists()) {
            Some(whole) => (
                format!("there is no such partition; {} exists", whole.display()),
                format!(
                    "`failover partition {}` creates it, if {} is the disk for this store",
                    resource.name,
                    whole.display()
                ),
            ),
            None => (
                format!(
                    "there is no such disk; this machine has {}",
                    physical_disks()
                ),
                "connect the disk, or name the right one as `disk` in drbd.conf".to_owned(),
            ),
        };
        Finding::error(
            Code::DiskUnusable,
            disk.display().to_string(),
            evidence,
            remedy,
        )
    };
    let disks = conf.volumes.values().map(|volume| &volume.disk);
    disks.filter(|disk| !disk.exists()).map(finding).collect()
}

/// The disks that the kernel shows, with their sizes.
fn physical_disks() -> String {
    let entries = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let describe = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let others = ["drbd", "loop", "ram", "zram", "sr", "fd", "dm-", "md"];
        let sectors =
            bounded_read::read_to_string(entry.path().join("size"), Limit::KERNEL).ok()?;
        let sectors: u64 = sectors.trim().parse().ok().filter(|s| *s > 0)?;
        let is_disk = !others.iter().any(|kind| name.starts_with(kind));
        is_disk.then(|| {
            format!(
                "/dev/{} ({})",
                name.replace('!', "/"),
                human::kib(sectors / 2)
            )
        })
    };
    let mut all: Vec<String> = entries.filter_map(describe).collect();
    all.sort();
    if all.is_empty() {
        "none".to_owned()
    } else {
        listed(&all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_agent_maps_to_the_packages_that_provide_it_in_each_debian_release() {
        for (program, debian, packages) in [
            (
                "/usr/sbin/fence_ipmilan",
                Some(12),
                Some("fence-agents ipmitool"),
            ),
            (
                "/usr/sbin/fence_idrac",
                Some(13),
                Some("fence-agents-ipmilan ipmitool"),
            ),
            (
                "/usr/sbin/fence_apc_snmp",
                Some(13),
                Some("fence-agents-apc-snmp"),
            ),
            ("/usr/sbin/fence_ipmilan", None, None),
            ("/usr/local/sbin/fence_own", Some(13), None),
        ] {
            assert_eq!(
                fence_packages(Path::new(program), debian).as_deref(),
                packages,
                "{program}"
            );
        }
    }
}
