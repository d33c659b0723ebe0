//! A line on the agent's socket, in either direction.
#![no_main]

use bounded_read::Limit;
use ha_failover::Attestation;
use ha_failover::agent::{AgentRequest, AgentResponse};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Ok(Some(line)) = bounded_read::read_line(&mut &*data, Limit::REQUEST) else {
        return;
    };
    if let Ok(request) = serde_json::from_slice::<AgentRequest>(&line) {
        let again = serde_json::to_vec(&request).unwrap();
        assert_eq!(request, serde_json::from_slice(&again).unwrap());
        if let AgentRequest::Takeover { attest, .. } = request
            && let Ok(attestation) = Attestation::new(&attest.unwrap_or_default())
        {
            assert!(!attestation.to_string().contains('\n'));
        }
    }
    if let Ok(AgentResponse::Status { resources, .. }) = serde_json::from_slice(&line) {
        for status in resources {
            let _ = status.description();
        }
    }
});
