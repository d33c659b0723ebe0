//! Queries of a container's monitor in this process.
//!
//! Each query has a liblxc object of its own, without the container's configuration. So it does not
//! read the container's files, and holds no lock that another call would wait for.

use std::ffi::CString;
use std::io;
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::monitors::{self, Monitor};
use crate::path::{ContainerName, LxcPath};
use crate::state::State;
use crate::sys::{Library, Object};
use crate::{trace, worker};

/// liblxc's value for "no timeout".
pub(crate) const NO_TIMEOUT: i32 = -1;

/// Queries a container under whichever spelling of the lxcpath it was started.
pub(crate) struct Client {
    pub(crate) call: &'static str,
    pub(crate) lxcpath: LxcPath,
    pub(crate) name: ContainerName,
    /// Seconds that liblxc 6.0 waits for the state.
    pub(crate) timeout: i32,
}

impl Client {
    /// An object that addresses the monitor, and the state as liblxc words it.
    pub(crate) fn connect(&self) -> Result<(Object, &'static [u8])> {
        let own = Monitor::new(self.lxcpath.spelling(), self.name.as_str());
        let connected = object(self.lxcpath.library(), &own).and_then(|object| {
            if self.timeout != NO_TIMEOUT {
                object.set_timeout(self.timeout);
            }
            let state = monitors::follow(&object, &own)?;
            Ok((object, state))
        });
        let connected = connected.map_err(|error| {
            self.about(Error::io(self.call, "cannot look for its monitor", error))
        });
        trace::query(self.call, self.name.as_str(), trace::failure(&connected));
        connected
    }

    pub(crate) fn state(&self) -> Result<State> {
        self.parse(self.connect()?.1)
    }

    /// An object that addresses the monitor of a container that is up.
    pub(crate) fn running(&self) -> Result<Object> {
        let (object, state) = self.connect()?;
        if !self.parse(state)?.is_up() {
            return Err(self.error(ErrorKind::NotRunning, "it does not run"));
        }
        // Some members refuse an object without a configuration; setting an item creates one.
        object.set_config_item(c"lxc.ephemeral", c"0");
        Ok(object)
    }

    pub(crate) fn init_pid(&self) -> Result<Option<u32>> {
        let pid = self.connect()?.0.init_pid();
        Ok(u32::try_from(pid).ok().filter(|pid| *pid > 0))
    }

    /// Runs `query` in a thread; `None` if it has not ended by the deadline. The thread then
    /// remains until the monitor answers or ends, and further queries of this `kind` wait for it.
    pub(crate) fn within<T: Send + 'static>(
        self,
        kind: &'static str,
        deadline: Duration,
        query: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<Option<T>> {
        let failed = self.error(ErrorKind::Helper, "the thread of the query failed");
        let key = (kind, self.lxcpath.container_dir(&self.name));
        let answer = worker::within(key, deadline, move || query(&self));
        answer.map_err(|error| failed.os(error))?.transpose()
    }

    /// Fails unless the container is stopped; false if its state is not known by the deadline.
    pub(crate) fn require_stopped(self, deadline: Duration) -> Result<bool> {
        let stopped = self.within("state", deadline, |client| match client.state()? {
            State::Stopped => Ok(()),
            state => Err(client.error(ErrorKind::AlreadyRunning, &format!("its state is {state}"))),
        });
        Ok(stopped?.is_some())
    }

    pub(crate) fn parse(&self, state: &[u8]) -> Result<State> {
        parse(self.call, state).map_err(|error| self.about(error))
    }

    fn error(&self, kind: ErrorKind, detail: &str) -> Error {
        self.about(Error::new(kind, self.call, detail))
    }

    fn about(&self, error: Error) -> Error {
        error.on(self.name.as_str(), self.lxcpath.as_path())
    }
}

/// The state that one monitor reports.
pub(crate) fn state_of(call: &'static str, library: &Library, monitor: &Monitor) -> Result<State> {
    let state = object(library, monitor)
        .map_err(|error| Error::io(call, "cannot address its monitor", error))
        .and_then(|object| parse(call, object.state()))
        .map_err(|error| error.on(&monitor.name, &monitor.lxcpath));
    trace::query(call, &monitor.name, trace::failure(&state));
    state
}

fn parse(call: &'static str, state: &[u8]) -> Result<State> {
    State::parse(state).ok_or_else(|| {
        let state = String::from_utf8_lossy(state);
        let detail = format!("its monitor reported no valid state ({state:?})");
        Error::new(ErrorKind::Refused, call, detail)
    })
}

fn object(library: &Library, monitor: &Monitor) -> io::Result<Object> {
    let name = CString::new(monitor.name.as_str())?;
    // This directory cannot exist, so nothing is loaded.
    let object = Object::open(library.clone(), &name, c"/proc/lxc-rs")
        .ok_or_else(|| io::Error::other("lxc_container_new failed"))?;
    monitor.select(&object)?;
    Ok(object)
}
