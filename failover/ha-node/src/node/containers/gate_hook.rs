//! Puts a container behind its store's gate before its init runs. A reboot from inside makes new links, and the agent
//! may hang meanwhile, so this is a hook.

use std::ffi::OsStr;
use std::path::Path;

use ha_container::Usage;
use lxc_rs::StartOptions;

use super::helper_hook;
use crate::node::silence::gate_starting_container;
use crate::node::step::{Performed, failed};
use ha_core::placement::Resource;
use ha_core::{runtime, stored};

/// The option with which the hook calls the helper for [`run`].
pub const GATE: &str = "--gate";

pub(super) fn add(
    resource: &Resource,
    usage: &Usage,
    helper: &Path,
    options: StartOptions,
) -> Performed<StartOptions> {
    // A shared network may belong to another store.
    if usage.value("lxc.namespace.share.net").is_some() {
        return Ok(options);
    }
    // Automatic failover may be enabled while the container runs.
    let agent = runtime::resolve(stored::AGENT_SOCKET.name);
    let hook = helper_hook::command(helper, &agent, [GATE, &resource.name].map(OsStr::new));
    let hook = hook.map_err(|error| failed(format!("the helper's path is invalid: {error}")))?;
    Ok(options.config("lxc.hook.start-host", hook))
}

/// The hook's work. It never keeps the container from starting.
pub fn run(store: &str) {
    if let Some(init) = std::env::var("LXC_PID").ok().and_then(|it| it.parse().ok()) {
        gate_starting_container(store, init);
    }
}
