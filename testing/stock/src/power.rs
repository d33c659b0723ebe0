//! The fence device, which `node/usr/local/sbin/power` talks to.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::host::{Process, Program};
use crate::log;
use crate::node::Node;

/// The power supply of a node. Cutting it kills QEMU.
#[derive(Clone, Default)]
pub(crate) struct Outlet(Arc<Mutex<Supply>>);

#[derive(Default)]
struct Supply {
    /// What is plugged in.
    machine: Option<Program>,
    qemu: Option<Process>,
}

impl Outlet {
    /// Connects a machine for the next start, or with `None` leaves the outlet empty.
    pub(crate) fn plug(&self, machine: Option<Program>) {
        self.lock().machine = machine;
    }

    /// Starts the machine, unless it is running.
    pub(crate) fn switch_on(&self) -> io::Result<()> {
        let mut supply = self.lock();
        if !supply.qemu.as_mut().is_some_and(Process::runs) {
            supply.qemu = supply.machine.as_mut().map(Program::start).transpose()?;
        }
        Ok(())
    }

    pub(crate) fn cut(&self) {
        self.lock().qemu = None;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.lock().qemu.as_mut().is_some_and(Process::runs)
    }

    fn lock(&self) -> MutexGuard<'_, Supply> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Answers `status NODE`, `on NODE` and `off NODE` with the power state, until the program exits.
pub(crate) fn serve(listener: TcpListener, outlets: [Outlet; 2]) {
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            if let Err(error) = answer(&stream, &outlets) {
                log(format!("fence device: {error}"));
            }
        }
    });
}

fn answer(mut stream: &TcpStream, outlets: &[Outlet; 2]) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut line = String::new();
    BufReader::new(stream.take(100)).read_line(&mut line)?;
    let (action, name) = line.trim().split_once(' ').unwrap_or_default();
    let Some(node) = Node::named(name) else {
        return stream.write_all(b"unknown node\n");
    };
    let outlet = &outlets[node as usize];
    match action {
        "status" => {}
        "on" => {
            log(format!("fence device: switching {node} on"));
            outlet.switch_on()?;
        }
        "off" => {
            log(format!("fence device: switching {node} off"));
            outlet.cut();
        }
        _ => return stream.write_all(b"unknown action\n"),
    }
    stream.write_all(if outlet.is_on() { b"on\n" } else { b"off\n" })
}
