//! Lists the risks to a service that currently works.

use super::problem::Problem;
use crate::control::agent::Health;
use ha_core::finding::Code;
use ha_core::human;
use ha_core::model::facts::{Facts, QuotaFacts, Role};
use ha_core::model::records::checks::CheckKind;
use ha_core::model::records::lock::Working;
use ha_core::model::request::BEGINS_TO_SERVE;
use ha_core::placement::Resource;
use ha_core::remedy::{Advice, Subcommand as Run, advice};

pub(super) fn warnings(
    facts: &Facts,
    resource: &Resource,
    agent: Option<&Health>,
    working: Option<&Working>,
) -> Vec<Problem> {
    if facts.ledger.handed_back {
        return Vec::new();
    }
    let (name, node) = (&resource.name, &facts.node);
    let active = facts
        .drbd
        .as_ref()
        .is_some_and(|drbd| drbd.role == Role::Primary);
    let troubles = agent
        .into_iter()
        .flat_map(|agent| agent.troubles_of(&resource.name, node, active));
    let mut all: Vec<_> = troubles
        .map(|text| Problem::on(node, Code::AgentRefuses, text))
        .collect();
    let risks = agent
        .into_iter()
        .flat_map(|agent| agent.risks(&resource.name, node, active));
    all.extend(risks.map(|text| Problem::on(node, Code::AgentWarns, text)));
    all.extend(
        facts
            .hazards(resource)
            .iter()
            .map(|f| Problem::found(node, f)),
    );
    let mut add = |code, text: Advice| all.push(Problem::on(node, code, text));
    if let Some((open, working)) = facts.open.as_ref().zip(working).filter(|_| active)
        && working.runs(open)
    {
        let state = if BEGINS_TO_SERVE.contains(&&*open.request) {
            "still starting"
        } else {
            "changing state"
        };
        add(
            Code::OperationOpen,
            format!("{name} is {state} on {node}").into(),
        );
    }
    // Blocked recovery already names its cause, and a container that has exited is reported as such.
    for (container, ready) in agent
        .iter()
        .filter(|a| a.held.is_none())
        .flat_map(|a| &a.ready)
    {
        let seen = facts.containers.get(container);
        if let Some(seen) = seen.filter(|it| !ready && it.running()) {
            let shell = match seen.shell_open {
                true => ", and is not restarted while `failover shell` is open in it",
                false => "",
            };
            add(
                Code::ContainerState,
                format!("container {container} fails its health check on {node}{shell}").into(),
            );
        }
    }
    for (container, seen) in &facts.containers {
        if seen.start_overdue && !seen.running() && !facts.interrupted_moves.contains_key(container)
        {
            add(
                Code::ContainerState,
                advice!(
                    "container {container} has not started after its move; `failover logs {name}/{container}` may show why. Run {}, or `stop-container` to leave it stopped",
                    Run::StartContainer.of(name).with(container).on(node)
                ),
            );
        }
        if let Some(QuotaFacts {
            used: Some(used),
            limit,
        }) = seen.quota
            && used >= limit - limit / 10
            && !seen.kept_stopped
        {
            let [used, limit] = [used, limit].map(human::bytes);
            add(
                Code::QuotaFull,
                format!(
                    "container {container} has used {used} of its disk limit of {limit}; delete files in it, or raise that with `failover set-container {name} {container} --disk ...`"
                ).into(),
            );
        }
    }
    let mut quotas = facts.containers.values().filter_map(|it| it.quota);
    if quotas.any(|it| it.used.is_none()) {
        let text = format!(
            "Btrfs is counting the disk usage in {name} again; until it has finished, the disk limits may not hold"
        );
        add(Code::QuotaNotCounted, text.into());
    }
    for (container, to) in &facts.interrupted_moves {
        let resume = Run::MoveContainer.of(name).with(container);
        add(
            Code::OperationOpen,
            advice!(
                "the move of container {container} to {to} was interrupted; run {}",
                resume.with("--to").with(to).on(node)
            ),
        );
    }
    for (container, _) in facts.containers.iter().filter(|(_, it)| it.half_restored) {
        add(
            Code::OperationOpen,
            advice!(
                "the restore or rollback of container {container} was interrupted; repeat it, or complete it with {}",
                Run::StartContainer.of(name).with(container).on(node)
            ),
        );
    }
    if let Some(command) = &facts.interrupted_change {
        // Their arguments are not recorded, and they change nothing in the placement but containers.
        let alternative = match command.as_str() {
            "create-container" | "remove-container" | "set-container" | "restore" => {
                advice!(", or settle the files with {}", Run::Apply.alone().on(node))
            }
            _ => "".into(),
        };
        add(
            Code::OperationOpen,
            advice!(
                "{} was interrupted, so the configuration of {node} may differ from that of the other nodes; run it again{}",
                Advice::repeat(command, node),
                alternative
            ),
        );
    }
    if let Some(failure) = &facts.hook_failure {
        add(
            Code::OperationOpen,
            advice!(
                "{failure}. Clients may not reach {name}; {} on {node} retries the hook",
                Run::Reload.of(name).on(node)
            ),
        );
    }
    // DRBD itself keeps reporting the differences that a verify has found.
    if facts
        .checks
        .iter()
        .any(|c| c.kind == CheckKind::Scrub && !c.clean)
    {
        add(
            Code::StoreErrors,
            advice!(
                "the last scrub found damaged data; `failover scrub {name} --last` lists the files. After their repair, run {} on {node}",
                Run::Scrub.of(name).on(node)
            ),
        );
    }
    let sizes = facts.mount.store.as_ref().and_then(|s| s.free.zip(s.size));
    if sizes.is_some_and(|(free, size)| free < size / 20) {
        let mount = resource.mount.display();
        add(
            Code::StoreFull,
            format!(
                "less than 5 % of {mount} is free; `failover space {name}` on {node} shows the usage"
            ).into(),
        );
    }
    let backups = facts
        .backups
        .iter()
        .filter_map(|job| job.status_warning(name, &resource.mount, node));
    let containers = facts
        .container_backups
        .iter()
        .filter_map(|it| it.status_warning(name, node));
    all.extend(backups.chain(containers).map(Problem::untyped));
    all
}
