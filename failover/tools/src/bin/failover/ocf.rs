//! `failover ocf ACTION`: the command line and output of [`ha_pacemaker::ocf`].

use std::path::Path;
use std::process::Command;

use ha_failover::{Cluster, Event, operate};
use ha_pacemaker::ocf::{self, Action, Host, Parameters, code};
use tools::exit;

/// The name of the link to this program in `/usr/lib/ocf/resource.d/ha-failover`.
const AGENT: &str = "store";

const USAGE: &str = "\
usage: failover ocf start|stop|promote|demote|monitor|notify|validate-all|meta-data

The OCF resource agent ocf:ha-failover:store. Pacemaker passes its parameters in the environment:
OCF_RESKEY_resource and OCF_RESKEY_placement.";

/// The action, if this program was called as a resource agent: by `failover ocf`, or by its link.
pub(crate) fn asked() -> Option<String> {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let linked = Path::new(&program).file_name() == Some(AGENT.as_ref());
    if !linked && arguments.next()? != "ocf" {
        return None;
    }
    let action = arguments.next().unwrap_or_default();
    Some(action.to_string_lossy().into_owned())
}

/// Runs an action, and returns the exit status for Pacemaker.
pub(crate) fn run(action: &str) -> u8 {
    if action == "meta-data" {
        return tools::answer("failover ocf", ocf::META_DATA, code::SUCCESS);
    }
    let Some(action) = Action::from_name(action) else {
        tools::complain(USAGE);
        return code::UNIMPLEMENTED;
    };
    let parameters = Parameters::from_variables(|name| std::env::var(name).ok());
    // Saves the fork.
    if action.is_no_op(&parameters) {
        return code::SUCCESS;
    }
    let mut left_behind = None;
    let mut on_message = |received: &operate::SupervisorMessage| {
        if let operate::SupervisorMessage::LeftBehind { message, .. } = received {
            left_behind = Some(message.clone());
        }
    };
    let ended = operate::in_child(&mut on_message, |guard| {
        ocf::run(action, &parameters, guard, &Console).unwrap_or_else(|error| {
            Console.exit_reason(&error.to_string());
            code::for_error(&error)
        })
    });
    match left_behind {
        Some(why) => {
            Console.exit_reason(&why);
            code::ERROR
        }
        None => ended,
    }
}

struct Console;

impl Host for Console {
    fn event(&self, event: &Event) {
        if !event.is_beginning() {
            let _ = tools::answer("failover ocf", &event.text(), code::SUCCESS);
        }
    }

    fn warning(&self, text: &str) {
        tools::complain(text);
    }

    /// Pacemaker shows the first 128 characters of this beside the action.
    fn exit_reason(&self, why: &str) {
        let prefix = std::env::var("OCF_EXIT_REASON_PREFIX");
        let prefix = prefix.unwrap_or_else(|_| "ocf-exit-reason:".into());
        let line: Vec<_> = why.lines().map(str::trim).collect();
        tools::complain(&format!("{prefix}{}", line.join("; ")));
    }

    fn own_command(&self) -> std::io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("ocf");
        Ok(command)
    }

    fn configure(&self, cluster: Cluster) -> Cluster {
        tools::with_own_helper(cluster)
    }
}

/// For packages: whether the resource agent may go. Without it Pacemaker cannot stop what it runs,
/// and fences this node.
pub(crate) fn may_be_removed(placement: &Path) -> u8 {
    let cluster = Cluster::load_to_stop(placement, None);
    let mut resources = cluster.iter().flat_map(|c| &c.placement().resources);
    let Some(run) = resources.find_map(|r| ha_failover::pacemaker::instance(&r.name)) else {
        return exit::DONE;
    };
    tools::complain(&format!(
        "Pacemaker runs {run} on this node, and would fence it without the resource agent. \
         Delete the resource from the cluster first, or stop Pacemaker here."
    ));
    exit::REFUSED
}
