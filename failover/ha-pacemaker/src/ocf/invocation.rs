//! The action and the parameters with which Pacemaker calls the resource agent.

use std::time::Duration;

use ha_failover::facts::Role;
use ha_failover::placement::DEFAULT_PATH;

/// The name of [`Action::RestartExited`].
pub(super) const RESTART: &str = "restart-ended";
/// The variable that lists its containers, separated by `/`.
pub(super) const EXITED: &str = "FAILOVER_ENDED";
/// The same for containers that fail their health check.
pub(super) const UNHEALTHY: &str = "FAILOVER_UNHEALTHY";

/// An action of the resource agent. For `meta-data`, print [`META_DATA`](super::META_DATA).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Brings DRBD up as Secondary.
    Start,
    /// Demotes if necessary, and takes DRBD down.
    Stop,
    /// Promotes DRBD, mounts the store and starts the containers.
    Promote,
    /// Stops the containers, unmounts the store and demotes DRBD.
    Demote,
    /// Reports the state, and updates the promotion score and the constraints.
    Monitor,
    /// Resumes I/O after a peer was fenced or stopped.
    Notify,
    /// Checks the parameters and the placement.
    ValidateAll,
    /// Restarts containers that have exited or are unhealthy. `monitor` runs it in a detached process.
    RestartExited,
}

impl Action {
    /// Parses the resource agent's argument.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "start" => Action::Start,
            "stop" => Action::Stop,
            "promote" => Action::Promote,
            "demote" => Action::Demote,
            "monitor" => Action::Monitor,
            "notify" => Action::Notify,
            "validate-all" => Action::ValidateAll,
            RESTART => Action::RestartExited,
            _ => return None,
        })
    }

    /// Whether the call is a notification that needs no work, as most are.
    #[must_use]
    pub fn is_no_op(self, parameters: &Parameters) -> bool {
        self == Action::Notify && !parameters.after_stop
    }
}

/// The `OCF_*` variables of one call.
#[derive(Clone, Debug)]
pub struct Parameters {
    pub(super) resource: Option<String>,
    pub(super) placement: String,
    pub(super) timeout: Duration,
    /// The resource's id in Pacemaker, if Pacemaker is the caller.
    pub(super) instance: Option<String>,
    /// The role that a recurring monitor expects. A probe has none.
    pub(super) expected_role: Option<Role>,
    /// The cluster scheduled the call, and records its result.
    pub(super) scheduled: bool,
    /// Check level 0, at which validation must not examine the node.
    pub(super) syntax_only: bool,
    pub(super) exited: Vec<String>,
    pub(super) unhealthy: Vec<String>,
    /// A notification that an instance was stopped, or its node fenced.
    after_stop: bool,
}

impl Parameters {
    /// Reads the parameters through `variable`, normally `|name| std::env::var(name).ok()`.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let key = |name: &str| variable(&format!("OCF_RESKEY_{name}")).filter(|v| !v.is_empty());
        let meta = |name: &str| key(&format!("CRM_meta_{name}")).unwrap_or_default();
        // Clone instances may be numbered.
        let without_number = |id: String| id.split(':').next().unwrap_or_default().to_owned();
        let list = |name| -> Vec<String> {
            variable(name)
                .unwrap_or_default()
                .split_terminator('/')
                .map(str::to_owned)
                .collect()
        };
        Parameters {
            resource: key("resource"),
            placement: key("placement").unwrap_or_else(|| DEFAULT_PATH.to_owned()),
            timeout: Duration::from_millis(meta("timeout").parse().unwrap_or(60_000)),
            instance: variable("OCF_RESOURCE_INSTANCE").map(without_number),
            expected_role: match meta("role").as_str() {
                "Promoted" | "Master" => Some(Role::Primary),
                "Unpromoted" | "Slave" => Some(Role::Secondary),
                _ => None,
            },
            scheduled: !meta("on_node").is_empty(),
            syntax_only: variable("OCF_CHECK_LEVEL").is_some_and(|level| level == "0"),
            exited: list(EXITED),
            unhealthy: list(UNHEALTHY),
            after_stop: meta("notify_type") == "post" && meta("notify_operation") == "stop",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(variables: &[(&str, &str)]) -> Parameters {
        Parameters::from_variables(|name| {
            let found = variables.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn ocf_environment_variables_yield_the_instance_name_and_expected_role() {
        let role = |name| parse(&[("OCF_RESKEY_CRM_meta_role", name)]).expected_role;
        assert_eq!(["Promoted", "Master"].map(role), [Some(Role::Primary); 2]);
        assert_eq!(
            ["Unpromoted", "Slave"].map(role),
            [Some(Role::Secondary); 2]
        );
        let probe = parse(&[
            ("OCF_RESOURCE_INSTANCE", "r0:1"),
            ("OCF_RESKEY_resource", ""),
        ]);
        assert_eq!(probe.instance.as_deref(), Some("r0"));
        assert_eq!((probe.resource, probe.expected_role), (None, None));
    }

    #[test]
    fn notify_is_a_no_op_except_after_a_stop() {
        for (when, operation, no_op) in [
            ("post", "stop", false),
            ("pre", "stop", true),
            ("post", "start", true),
        ] {
            let parameters = parse(&[
                ("OCF_RESKEY_CRM_meta_notify_type", when),
                ("OCF_RESKEY_CRM_meta_notify_operation", operation),
            ]);
            assert_eq!(Action::Notify.is_no_op(&parameters), no_op);
            assert!(!Action::Stop.is_no_op(&parameters));
        }
    }
}
