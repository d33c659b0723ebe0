//! A failover program of one's own, with a built placement and its own fence device. It is also DRBD's handler and
//! the peer's server, so the nodes need no configuration file and no other program of this project.
//!
//! Without arguments it boots two lab nodes, and performs a switchover and a failover there under a writer. For real
//! nodes, change the constants and install it on both under the same path. `initialize` formats the disks.
//!
//! ```text
//! both#  embedded_failover prepare
//! node1# embedded_failover initialize /srv/images/db
//! node1# embedded_failover switch
//! node1# embedded_failover takeover    # node2 has failed, whether it was active or not
//! node2# embedded_failover boot        # at each boot
//! node2# embedded_failover retry-boot  # after it, even if it failed; waits for a late peer
//! node2# embedded_failover shutdown    # before each shutdown
//! ```

#[path = "lab/embedded.rs"]
mod lab;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use drbd_conf::{MetaDisk, ResourceFile, Section};
use ha_failover::placement::{ContainerBuilder, Local, ResourceBuilder};
use ha_failover::{Cluster, Error, ErrorKind, Event, Fencer, NewContainer, Placement, Power};
use ha_failover::{Request, Takeover, operate};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const NODES: [(&str, &str); 2] = [("node1", "10.0.254.1"), ("node2", "10.0.254.2")];
const DISK: &str = "/dev/ubda";
const POWER_SWITCH: &str = "/run/lab/power";
const DRBD_CONF: &str = "/etc/embedded-failover.drbd.conf";
const TIMEOUT: Duration = Duration::from_secs(300);

/// The fence device. Its program exits with 0 for a node that is on, and with 2 for one that is off.
struct PowerSwitch;

impl PowerSwitch {
    fn run(verb: &str, node: &str) -> ha_failover::Result<Option<i32>> {
        let output = Command::new(POWER_SWITCH).args([verb, node]).output();
        let failed = |e| Error::new(ErrorKind::Fence, "cannot run the power switch").caused_by(e);
        Ok(output.map_err(failed)?.status.code())
    }
}

impl Fencer for PowerSwitch {
    fn status(&mut self, node: &str) -> ha_failover::Result<Power> {
        Ok(match Self::run("status", node)? {
            Some(0) => Power::On,
            Some(2) => Power::Off,
            other => Power::Unknown(format!("exit status {other:?}")),
        })
    }

    // The library confirms the result with `status`.
    fn off(&mut self, node: &str) -> ha_failover::Result<()> {
        Self::run("off", node).map(drop)
    }

    fn describe(&self) -> String {
        POWER_SWITCH.to_owned()
    }
}

fn placement() -> Result<Placement> {
    let mut r0 = ResourceBuilder::new("r0", "/srv/store1", "/srv/store1/containers");
    for (name, address) in NODES {
        r0 = r0.node(name, address.parse::<std::net::IpAddr>()?);
    }
    let mut local = Local::default();
    local.drbd_conf = DRBD_CONF.into();
    let r0 = r0.container(ContainerBuilder::new("db"));
    Ok(Placement::builder().local(local).resource(r0).build()?)
}

fn write_drbd_conf() -> Result {
    // Without this policy, a node that loses its peer would go on acknowledging writes alone.
    let mut file = ResourceFile::new("r0")
        .set(Section::Net, "fencing", "resource-and-stonith")
        .set(Section::Net, "ping-int", "3")
        .volume(0, 0, DISK, MetaDisk::Internal);
    for (id, (name, address)) in (0..).zip(NODES) {
        file = file.host(name, format!("{address}:7788"), Some(id));
    }
    Ok(file.save(DRBD_CONF)?)
}

fn main() -> Result<ExitCode> {
    if std::env::args_os().len() == 1 {
        return lab::demonstrate(&NODES).map(|()| ExitCode::SUCCESS);
    }
    let cluster = Cluster::embedded(placement()?)?.with_fencer(PowerSwitch);
    if let Some(status) = cluster.serve_if_called() {
        return Ok(status);
    }
    let print = |event: &Event| {
        if !event.is_beginning() {
            println!("{event}");
        }
    };
    let run = |request: Request| operate::run(&cluster, "r0", &request, &mut { print })?.done();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["prepare"] => write_drbd_conf().and_then(|()| Ok(run(Request::Prepare)?))?,
        ["initialize", image] => {
            run(Request::initialize(true))?;
            let (rootfs, config) = (Path::new(image).join("rootfs"), Path::new(image).join("config"));
            let db = NewContainer::new("db", &rootfs, &config);
            operate::create_container(&cluster, "r0", &db, TIMEOUT, &mut { print })?.done()?;
            run(Request::Start)?;
        }
        ["switch"] => operate::switch(&cluster, "r0", None, &mut { print })?.done()?,
        ["takeover"] => {
            // A takeover is refused until DRBD has noticed that the peer is gone.
            let mut drbd = drbd_nl::Drbd::open()?.watch()?;
            drbd.wait_disconnect(&"r0".parse()?, Duration::from_secs(30))?;
            run(Takeover::default().into())?;
        }
        ["boot"] => operate::boot(&cluster, &[], &mut { print })?.done()?,
        ["retry-boot"] => cluster.retry_boot(&[], &mut { print })?.done()?,
        ["shutdown"] => cluster.shutdown_system(&[], &mut { print })?.done()?,
        ["wait-sync"] => operate::wait_sync(&cluster, "r0", TIMEOUT, &mut { print })?.done()?,
        _ => return Err("usage: embedded_failover [prepare | initialize IMAGE | switch | takeover | boot | retry-boot | shutdown | wait-sync]".into()),
    }
    Ok(ExitCode::SUCCESS)
}
