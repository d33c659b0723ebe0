//! The VLANs of a bridge's port.

use bounded_read::Limit;
use neli::consts::nl::NlmF;
use neli::consts::rtnl::{Ifla, Rtm};

use super::wire::{self, attr, attrs};
use super::{add_port, find, remove_port, set_down, set_up, socket};
use crate::Outcome;
use crate::error::{Error, Result};

/// `IFLA_BRIDGE_VLAN_INFO`, linux/if_bridge.h.
const VLAN_INFO: u16 = 2;
/// `BRIDGE_VLAN_INFO_PVID | BRIDGE_VLAN_INFO_UNTAGGED`.
const NATIVE: u16 = 2 | 4;
const OP: &str = "set VLANs of";

/// The VLANs that a port of a filtering bridge is in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortVlans {
    untagged: Option<u16>,
    tagged: Vec<u16>,
}

impl PortVlans {
    /// Without an `untagged` VLAN, the port drops frames that have no tag.
    #[must_use]
    pub fn new(untagged: Option<u16>, tagged: Vec<u16>) -> Self {
        Self { untagged, tagged }
    }
}

/// Makes `port` a port of `bridge` in these VLANs instead of the bridge's default one, and sets it up. It is down
/// meanwhile, so no frame reaches another VLAN.
///
/// # Errors
///
/// Those of [`add_port`], and the kernel's refusal of a VLAN. The port is then off the bridge.
pub fn add_port_in_vlans(bridge: &str, port: &str, vlans: &PortVlans) -> Result<Outcome> {
    let _ = set_down(port)?;
    let _ = add_port(bridge, port).map_err(Error::after_change)?;
    if let Err(error) = replace_default(bridge, port, vlans) {
        let _ = remove_port(port).map_err(Error::after_change)?;
        return Err(error.after_change());
    }
    set_up(port).map_err(Error::after_change)
}

fn replace_default(bridge: &str, port: &str, vlans: &PortVlans) -> Result<()> {
    let index = find(OP, port)?.index;
    let request = |kind, flags: u16, id: u16| {
        let info = [flags.to_ne_bytes(), id.to_ne_bytes()].concat();
        let spec = attrs([attr(Ifla::AfSpec, attrs([attr(VLAN_INFO, &*info)]))]);
        socket::change(OP, port, kind, NlmF::empty(), wire::port(index, spec))
    };
    let path = format!("/sys/class/net/{bridge}/bridge/default_pvid");
    let default = bounded_read::read_to_string(&path, Limit::KERNEL);
    let default = default.map_err(|error| Error::io(OP, port, error).with_text(path))?;
    if let Ok(id @ 1..) = default.trim().parse() {
        request(Rtm::Dellink, 0, id)?;
    }
    let tagged = vlans.tagged.iter().map(|id| (0, *id));
    let untagged = vlans.untagged.map(|id| (NATIVE, id));
    (untagged.into_iter().chain(tagged))
        .try_for_each(|(flags, id)| request(Rtm::Setlink, flags, id))
}
