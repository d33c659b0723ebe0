//! Manual failover with a custom fencer: fences the peer, then starts the resource here. Exits with
//! status 0 only if all containers run.
//!
//! It powers the peer off even if only the replication link has failed.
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

/// A custom fence device: anything that can read and cut a node's power.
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
                let text = format!("{} off {node} exited with {other:?}", self.program);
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
    let cluster =
        Cluster::load("/etc/ha-failover/placement.toml")?.with_fencer(Outlets { program });
    let request = Request::Takeover(Takeover::default());
    let mut print = |event: &Event| println!("{event}");
    operate::run(&cluster, resource, &request, &mut print)?.done()?;
    Ok(())
}
