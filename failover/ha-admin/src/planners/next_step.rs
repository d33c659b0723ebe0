//! Leads an administrator through the set-up, from one command to the next.

use ha_failover::placement::Fence;

use crate::model::units::STATUSD;
use crate::model::units::backup_timers;
use crate::planners::survey::Survey;

/// The first command after `operation` whose feature the cluster lacks. `None` unless that is a step of the set-up.
pub(crate) fn after(operation: &str, survey: &Survey) -> Option<String> {
    let local = survey.local();
    let resources = local.config.files.resources();
    let is_scheduled = |name| backup_timers(name).iter().any(|it| local.has_enabled(it));
    let steps = [
        ("create-container", "", true),
        (
            "enable fencing",
            "--agent fence_ipmilan --username USER NODE=BMC-ADDRESS...",
            resources.iter().all(|it| it.fence != Fence::Operator),
        ),
        (
            "enable automatic",
            "--witness NAME=ADDRESS",
            resources.iter().all(|it| it.automatic.is_some()),
        ),
        (
            "enable monitoring",
            "--notify ntfy=URL",
            local.has_enabled(STATUSD),
        ),
        (
            "enable backups",
            "--to HOST:/DIR",
            resources.iter().all(|it| is_scheduled(&it.name)),
        ),
    ];
    let position = steps
        .iter()
        .position(|(command, ..)| *command == operation)?;
    let open = steps[position + 1..].iter().find(|(.., is_done)| !is_done);
    Some(
        open.map_or("failover checklist".to_owned(), |(command, options, _)| {
            format!("failover {command} {options}")
        }),
    )
}
