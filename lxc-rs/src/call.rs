//! A call that a helper process makes.

use std::io::{self, PipeReader};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind, Result};
use crate::path::{ContainerName, LxcPath};
use crate::prepared::PreparedCall;
use crate::runner::Helper;
use crate::trace;
use crate::wire::{Edit, Request, Verb};

/// A call to make.
pub(crate) struct Call<'a> {
    pub(crate) name: &'static str,
    pub(crate) lxcpath: &'a LxcPath,
    pub(crate) container: &'a ContainerName,
    pub(crate) edits: Vec<Edit>,
    pub(crate) verb: Verb,
    pub(crate) deadline: Duration,
    /// A helper that was started for it before.
    pub(crate) prepared: Option<&'a Mutex<Option<PreparedCall>>>,
    /// Is closed when the future of an async call is dropped.
    pub(crate) dropped: Option<&'a Arc<PipeReader>>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        name: &'static str,
        lxcpath: &'a LxcPath,
        container: &'a ContainerName,
        verb: Verb,
        deadline: Duration,
    ) -> Self {
        Self {
            name,
            lxcpath,
            container,
            edits: Vec::new(),
            verb,
            deadline,
            prepared: None,
            dropped: None,
        }
    }

    pub(crate) fn error(&self, kind: ErrorKind, detail: impl Into<String>) -> Error {
        Error::new(kind, self.name, detail).on(self.container.as_str(), self.lxcpath.as_path())
    }

    /// Logs the end of the request.
    pub(crate) fn trace(&self, error: Option<ErrorKind>) {
        match self.verb.changes() {
            true => trace::change(self.name, self.container.as_str(), error),
            false => trace::query(self.name, self.container.as_str(), error),
        }
    }

    /// Ends a call that did not reach a helper.
    fn not_begun(&self, detail: &str, error: io::Error) -> Error {
        self.trace(Some(ErrorKind::Helper));
        Error::io(self.name, detail, error)
            .with_kind(ErrorKind::Helper)
            .on(self.container.as_str(), self.lxcpath.as_path())
    }

    /// Starts a helper for this call. `stdio` is for an attached command.
    pub(crate) fn begin(&self, stdio: Option<[OwnedFd; 3]>) -> Result<Helper> {
        let begun = Instant::now();
        let mut helper = match self.take_prepared().filter(|_| stdio.is_none()) {
            Some(helper) => helper,
            None => {
                let about = [
                    self.name.as_bytes(),
                    self.lxcpath.spelling().as_os_str().as_bytes(),
                    self.container.as_str().as_bytes(),
                ];
                let mut helper = Helper::spawn(about, stdio)
                    .map_err(|(detail, error)| self.not_begun(detail, error))?;
                self.ask(&mut helper)
                    .map_err(|e| self.not_begun("the helper does not take its request", e))?;
                helper
            }
        };
        helper.limited(begun, self.deadline, &self.verb, self.dropped);
        Ok(helper)
    }

    /// The helper that was started for this call and has taken it.
    fn take_prepared(&self) -> Option<Helper> {
        let mut prepared = self
            .prepared?
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let fits =
            |a: &mut PreparedCall| a.is_for(self.name, self.lxcpath.spelling(), self.container);
        let mut helper = prepared.take_if(fits)?.helper;
        // If it has ended, another one is started.
        self.ask(&mut helper).ok().map(|()| helper)
    }

    fn ask(&self, helper: &mut Helper) -> io::Result<()> {
        let request = Request {
            library: self.lxcpath.library().file.as_bytes().to_vec(),
            lxcpath: self.lxcpath.spelling().as_os_str().as_bytes().to_vec(),
            name: self.container.as_str().as_bytes().to_vec(),
            millis: u64::try_from(self.deadline.as_millis()).unwrap_or(u64::MAX),
            edits: self.edits.clone(),
            verb: self.verb.clone(),
        };
        helper.asked(&request)
    }
}
