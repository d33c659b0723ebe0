//! Takes over a resource on command, with a fencer of your own: proves that the peer is off, then serves. Exits with 0
//! only if everything serves.
//!
//! Run it only when the peer should be replaced: it switches the peer off, even if the peer has only lost its link. It
//! makes no decision by itself.
//!
//! ```text
//! # take_over r0 /usr/local/sbin/pdu
//! plan: takeover r0 on node1
//! ...
//!    0. node2 was on, switched off by the outlets of /usr/local/sbin/pdu, reads back off (211 ms)
//! ...
//! ```

use std::process::Command;

use ha_failover::{Cluster, Error, ErrorKind, Event, Fencer, Power, Request, Takeover, operate};

/// Your own power switch. It can be anything that reads and changes the power state of a node.
struct Outlets {
    program: String,
}

impl Outlets {
    fn run(&self, verb: &str, node: &str) -> ha_failover::Result<Option<i32>> {
        let mut command = Command::new(&self.program);
        let status = command.args([verb, node]).status().map_err(|e| {
            Error::new(ErrorKind::Fence, format!("{} cannot be run", self.program)).caused_by(e)
        })?;
        Ok(status.code())
    }
}

impl Fencer for Outlets {
    fn status(&mut self, node: &str) -> ha_failover::Result<Power> {
        Ok(match self.run("status", node)? {
            Some(0) => Power::On,
            Some(2) => Power::Off,
            other => Power::Unknown(format!("{other:?}")),
        })
    }

    fn off(&mut self, node: &str) -> ha_failover::Result<()> {
        match self.run("off", node)? {
            Some(0) => Ok(()),
            other => {
                let text = format!("{} off {node} ended with {other:?}", self.program);
                Err(Error::new(ErrorKind::Fence, text))
            }
        }
    }

    fn describe(&self) -> String {
        format!("the outlets of {}", self.program)
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [resource, program] = &arguments[..] else {
        return Err("usage: take_over RESOURCE SWITCH-PROGRAM".into());
    };
    let program = program.clone();
    let cluster = Cluster::load("/etc/ha-failover/placement.toml")?.fenced_by(Outlets { program });
    let request = Request::Takeover(Takeover::default());
    let mut print = |event: &Event| println!("{event}");
    operate::run(&cluster, resource, &request, &mut print)?.done()?;
    Ok(())
}
