//! Thaws a container, also one whose freeze has not finished.
//!
//! liblxc thaws only a container whose monitor has the state FROZEN, and otherwise reports success.
//! A freeze that was given up leaves the cgroup frozen, and the monitor in the state FREEZING. No
//! function of liblxc ends that state, so the monitor gets the message that the freeze still owes it.

use std::ffi::c_int;
use std::fs;
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::container::Container;
use crate::monitors::fnv;
use crate::traces::payload_cgroups;
use crate::wire::{Failure, Reply};
use crate::{POLL, running};

/// `LXC_CMD_SERVE_STATE_CLIENTS`, commands.h. The numbers are stable, because a monitor outlives an upgrade of liblxc.
const SERVE_STATE_CLIENTS: c_int = 12;
/// `FROZEN` of `lxc_state_t`, state.h.
const FROZEN: usize = 6;

/// The freezer's file in cgroup v2 and in v1, and its content if the cgroup is thawed.
const FREEZERS: [(&str, &str); 2] = [("cgroup.freeze", "0"), ("freezer.state", "THAWED")];

/// Is done only when both the cgroup and the monitor show that the container is thawed.
pub(crate) fn unfreeze(container: &Container, ends: Instant) -> Result<Reply, Failure> {
    loop {
        let state = container.state();
        let frozen = frozen_cgroups(container);
        if state == b"FREEZING" || (state == b"RUNNING" && !frozen.is_empty()) {
            // The processes resume even if the monitor does not cooperate. The check below notices any failure.
            for (file, thawed) in frozen {
                let opened = fs::File::options().write(true).open(file);
                let _ = opened.and_then(|mut file| file.write_all(thawed.as_bytes()));
            }
            let _ = report_frozen(container);
        }
        running(container, Container::unfreeze)?;
        let state = container.state();
        if !matches!(state, b"" | b"FREEZING" | b"FROZEN") && frozen_cgroups(container).is_empty() {
            return Ok(Reply::Done);
        }
        let left = ends.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(Reply::TimedOut {
                state: state.to_vec(),
            });
        }
        std::thread::sleep(POLL.min(left));
    }
}

/// The files in which a freeze is requested, even an unfinished one, each with the content that ends it.
///
/// liblxc's `get_cgroup_item` cannot read `cgroup.freeze`, which belongs to no controller.
fn frozen_cgroups(container: &Container) -> Vec<(PathBuf, &'static str)> {
    let is_payload = |dir: &&Path| {
        let name = dir.file_name().unwrap_or_default();
        name.as_encoded_bytes().starts_with(b"lxc.payload")
    };
    // Init may have moved to a cgroup below the container's.
    let of_init = payload_cgroups(container.0.init_pid());
    let dirs = of_init
        .iter()
        .filter_map(|dir| dir.ancestors().find(is_payload));
    dirs.flat_map(|dir| FREEZERS.map(|(file, thawed)| (dir.join(file), thawed)))
        .filter(|(file, thawed)| {
            fs::read_to_string(file).is_ok_and(|now| now.trim_end() != *thawed)
        })
        .collect()
}

/// Sets the monitor's state to FROZEN, and waits for its reply.
fn report_frozen(container: &Container) -> io::Result<()> {
    let connect = |name: &[u8]| {
        UnixStream::connect_addr(&SocketAddr::from_abstract_name(
            [name, b"/command"].concat(),
        )?)
    };
    let plain = [&container.lxcpath()[..], b"/", container.1.name.as_bytes()].concat();
    let hashed = format!("lxc/{:016x}", fnv(&plain));
    let mut monitor = connect(&plain).or_else(|_| connect(hashed.as_bytes()))?;
    // `struct lxc_cmd_req`: the command, the length of its data, and the state in the place of a pointer.
    let (command, length) = (SERVE_STATE_CLIENTS.to_ne_bytes(), c_int::to_ne_bytes(0));
    monitor.write_all(&[&command[..], &length, &FROZEN.to_ne_bytes()].concat())?;
    // `struct lxc_cmd_rsp` has the same size.
    monitor.read_exact(&mut [0; 2 * size_of::<c_int>() + size_of::<usize>()])
}
