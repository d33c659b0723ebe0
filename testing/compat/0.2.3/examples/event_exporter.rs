//! Prints DRBD's updates and the containers' events as JSON lines, with tokio.
//!
//! Without arguments it boots two lab nodes, runs itself on one, and switches over meanwhile, which needs neither root
//! nor DRBD. On a real node, as root, it runs until it is killed, also while the store is not mounted:
//!
//! ```text
//! # event_exporter /srv/store1/containers
//! {"drbd_state":{"resources":[…]}}
//! {"containers":{}}
//! {"drbd":{"Changed":[{"object":…,"action":"Change","old":…,"new":…}]}}
//! {"container":{"event":"changed","container":"mysql","state":"RUNNING"}}
//! ```

mod lab;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};

use drbd_nl::{Drbd, Update};
use lxc_rs::{StateEvent, StateEvents};
use serde::Serialize;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Line<'a> {
    DrbdState(&'a drbd_nl::State),
    Containers(&'a BTreeMap<String, lxc_rs::State>),
    Drbd(Update),
    Container(StateEvent),
    /// Both streams continue after an error.
    Error(String),
}

fn print(line: &Line<'_>) -> Result {
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(line)?)?)
}

#[tokio::main(flavor = "current_thread")]
async fn export(lxcpath: &str) -> Result {
    let mut updates = Drbd::open()?.watch()?.into_stream()?;
    let mut events = StateEvents::open_path(lxcpath)?.into_stream()?;
    print(&Line::DrbdState(updates.state()))?;
    print(&Line::Containers(events.states()))?;
    loop {
        let line = tokio::select! {
            update = updates.recv() => update.map(Line::Drbd).map_err(io::Error::from),
            event = events.next_event() => event.map(Line::Container).map_err(io::Error::from),
        };
        print(&line.unwrap_or_else(|error| Line::Error(error.to_string())))?;
    }
}

const SWITCHOVER: &str = "
drbdadm primary r0
mount /dev/drbd0 /srv/store1
lxc-start -P /srv/store1/containers -n mysql
lxc-stop -P /srv/store1/containers -n mysql
umount /srv/store1
drbdadm secondary r0";

fn in_the_lab() -> Result {
    let lab = lab::boot()?;
    let command = lab::this_program()?.arg("/srv/store1/containers");
    let exporter = lab.node("node1").spawn(command)?;
    let mut awaited = vec![r#""state":"STOPPED""#, r#""peer_role":"Primary""#];
    for line in BufReader::new(exporter.stdout()).lines() {
        let line = line?;
        writeln!(io::stdout(), "{line}")?;
        if line.starts_with(r#"{"containers""#) {
            lab::shell(&lab, "node1", SWITCHOVER)?;
            lab::shell(&lab, "node2", "drbdadm primary r0")?;
        }
        awaited.retain(|text| !line.contains(text));
        if awaited.is_empty() {
            return Ok(());
        }
    }
    let output = exporter.wait(lab::TIMEOUT)?;
    Err(format!("the exporter ended: {}", output.stderr_text()).into())
}

fn main() -> Result {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => in_the_lab(),
        [lxcpath] if lxcpath.starts_with('/') => export(lxcpath),
        _ => Err("usage: event_exporter [LXCPATH]; the path must be absolute".into()),
    }
}
