//! Finds unprivileged containers that are not confined, as release 0.2.1 created them.

use confined_fs::Dir;
use ha_container::{Usage, exposure};
use node_ops::shown;

use ha_core::error::chain;
use ha_core::finding::{Code, Finding};
use ha_core::model::facts::Facts;
use ha_core::placement::Resource;

/// Of more device nodes, only the number is given.
const NAMED: usize = 5;

/// Reads all directories of those containers, if the store is mounted here and responds. The code is one that a peer of
/// that release knows.
pub(super) fn findings(facts: &Facts, resource: &Resource) -> Vec<Finding> {
    let mut all = Vec::new();
    for name in &facts.lxcpath {
        let subject = format!("container {name}");
        let usage = Usage::read(&resource.lxcpath.join(name)).ok();
        if let Some(usage) = usage.filter(|usage| !usage.id_map().is_empty())
            && let Err(error) = check(&usage, &subject, &mut all)
        {
            all.push(Finding::warning(
                Code::CannotBeRead,
                subject,
                chain(&error),
                "run it again, as root",
            ));
        }
    }
    all
}

fn check(usage: &Usage, subject: &str, findings: &mut Vec<Finding>) -> ha_container::Result<()> {
    let (home, map) = (shown(usage.home()), usage.id_map());
    if let Some(mode) = exposure::open_mode(usage)? {
        let (user, group) = (
            map.user(0).unwrap_or_default(),
            map.group(0).unwrap_or_default(),
        );
        findings.push(Finding::warning(
            Code::ContainerConfig,
            subject,
            format!("{home} has mode {mode:04o}, so every user of the host can run its set-user-ID programs"),
            format!("run `chown {user}:{group} {home}` and `chmod 770 {home}`"),
        ));
    }
    let Some(rootfs) = usage.rootfs().filter(|rootfs| rootfs.path.is_dir()) else {
        return Ok(());
    };
    let devices = exposure::devices(&Dir::open(&rootfs.path)?)?;
    if !devices.is_empty() {
        let named = devices.iter().take(NAMED);
        let mut named: Vec<_> = named
            .map(|path| shown(&rootfs.path.join(path)).to_string())
            .collect();
        named.extend((devices.len() > NAMED).then(|| format!("{} more", devices.len() - NAMED)));
        findings.push(Finding::error(
            Code::ContainerConfig,
            subject,
            format!("it is unprivileged, but device nodes give it devices of the host: {}", named.join(", ")),
            "delete them, and check those devices for changes; pass a device that it needs with lxc.mount.entry",
        ));
    }
    Ok(())
}
