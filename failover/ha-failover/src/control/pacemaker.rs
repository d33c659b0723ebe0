//! Cooperation with Pacemaker, for stores that it manages through `failover ocf`.

use ha_core::finding::{Code, Finding, Refusal};
use ha_core::placement::Resource;
use ha_node::node::cib::Control;

#[cfg(feature = "unstable-fuzz")]
pub(crate) use ha_node::node::cib::parse;
pub use ha_node::node::cib::{OUTDATED, instance, is_paused};

/// Refuses a request that Pacemaker would undo. `request` is the name of one that starts or stops the service, or `down`.
pub(crate) fn in_charge(
    control: &Control,
    resource: &Resource,
    node: &str,
    request: &str,
) -> Option<Refusal> {
    if !control.runs {
        return None;
    }
    let evidence = format!(
        "Pacemaker manages it as {}, and would revert this",
        control.id
    );
    let remedy = format!(
        "{}. For temporary manual control: `crm_attribute --name maintenance-mode --update true`",
        command_for(control, request, &resource.others(node))
    );
    let finding = Finding::error(Code::PacemakerDecides, &resource.name, evidence, remedy);
    Some(Refusal {
        request: request.to_owned(),
        resource: resource.name.clone(),
        findings: vec![finding],
    })
}

/// What does by Pacemaker what a request does manually.
fn command_for(control: &Control, request: &str, others: &[&str]) -> String {
    let id = &control.id;
    match request {
        "switch" | "handover" | "release" => format!(
            "`crm_resource --move --promoted --resource {id} --node NODE` moves it. When it runs there: `crm_resource --clear --resource {id}`"
        ),
        "takeover" => format!(
            "Pacemaker fails over once the failed node is fenced; `crm_mon -1 -f` shows \
             why it has not. If you have powered that node off manually: `stonith_admin \
             --confirm {}`",
            others.first().unwrap_or(&"NODE")
        ),
        "stop" | "down" => format!(
            "`crm_resource --resource {id} --meta --set-parameter target-role --parameter-value Stopped` stops it on all nodes"
        ),
        "start" => format!(
            "`crm_mon -1 -r -f` shows why it does not run. To let Pacemaker try again: `crm_resource --cleanup --resource {id}`"
        ),
        _ => "Pacemaker has no command for this".to_owned(),
    }
}
