//! Text in the agent's status that programs of version 0.2.0 parse, and that an agent of that
//! version sends instead of typed fields.

/// `text` on the active node.
pub(crate) const ACTIVE: &str = "serves here";
const STANDBY: &str = " serves, this node could take over";
const NO_WATCHDOG: &str = "none: ";

/// `text` on a standby that is ready for failover.
pub(crate) fn standby(active_node: &str) -> String {
    format!("{active_node}{STANDBY}")
}

pub(crate) fn is_standby(text: &str) -> bool {
    text.ends_with(STANDBY)
}

/// `watchdog`, from the device or the reason why there is none.
pub(crate) fn watchdog(device: &Result<String, String>) -> String {
    match device {
        Ok(device) => device.clone(),
        Err(reason) => format!("{NO_WATCHDOG}{reason}"),
    }
}

/// The inverse of [`watchdog`].
pub(crate) fn parse_watchdog(text: &str) -> Result<String, String> {
    match text.strip_prefix(NO_WATCHDOG) {
        Some(reason) => Err(reason.to_owned()),
        None => Ok(text.to_owned()),
    }
}
