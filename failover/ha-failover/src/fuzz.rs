//! The private decoders, for the targets in `testing/fuzz/`. A function panics if its property does not hold.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::control::agent::Health;
use crate::control::disarmed::Disarmed;
use crate::control::peer::protocol::{self, Hello, PeerRequest};
use crate::status::{Overview, Status};
use ha_core::event::Event;
use ha_core::placement::Resource;

/// The first line that a node sends.
pub fn greeting() -> Value {
    let mut hello = json!(Hello::of("node2"));
    hello["time"] = json!(1);
    hello
}

/// Reads what another node asks, and does none of it. A question is written and read again. Returns their number.
pub fn questions(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    while let Ok(Some(line)) = protocol::read_line(&mut bytes) {
        if let Ok(hello) = Hello::deserialize(&line) {
            let _ = hello.check_compatible("node2");
        }
        if let Ok(ask) = PeerRequest::deserialize(&line) {
            assert_eq!(PeerRequest::deserialize(&json!(ask)).ok(), Some(ask));
            count += 1;
        }
    }
    count
}

/// Shows what `node` has answered, as events and beside the status of this node.
pub fn answers(here: &Status, node: &str, values: &[Value]) -> Overview {
    for value in values {
        let event = Event::relayed(node, value.clone());
        let _ = (event.to_string(), event.is_beginning(), event.complains());
        assert_eq!(event.to_json(), *value);
        let _ = event.record().to_json();
        let _ = protocol::read_report(&here.resource.name, node, value).to_string();
    }
    Overview::with_answer(here, node, values)
}

/// Reads the status that `failover-agent` gives.
pub fn agent_status(resource: &Resource, told: &Value) -> Health {
    if let Ok(disarmed) = Disarmed::deserialize(&told["resources"][0]["disarmed"]) {
        let _ = disarmed.line();
    }
    Health::of(resource, told)
}

/// Reads Pacemaker's configuration. Tells whether it has the resource.
pub fn pacemaker(text: &str, resource: &str, node: &str) -> bool {
    crate::control::pacemaker::parse(text, resource, node).is_some()
}
