//! A call that a helper process makes.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::ahead::Ahead;
use crate::error::{Error, ErrorKind, Result};
use crate::path::{ContainerName, LxcPath};
use crate::runner::Helper;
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
    pub(crate) ahead: Option<&'a Mutex<Option<Ahead>>>,
}

impl Call<'_> {
    pub(crate) fn error(&self, kind: ErrorKind, detail: impl Into<String>) -> Error {
        Error::new(kind, self.name, detail).on(self.container.as_str(), self.lxcpath.as_path())
    }

    fn os_error(&self, detail: &str, error: io::Error) -> Error {
        Error::io(self.name, detail, error)
            .with_kind(ErrorKind::Helper)
            .on(self.container.as_str(), self.lxcpath.as_path())
    }

    /// Starts a helper for this call. `stdio` is for an attached command.
    pub(crate) fn begin(&self, stdio: Option<[OwnedFd; 3]>) -> Result<Helper> {
        let begun = Instant::now();
        let mut helper = match self.started_ahead().filter(|_| stdio.is_none()) {
            Some(helper) => helper,
            None => {
                let about = [
                    self.name.as_bytes(),
                    self.lxcpath.spelling().as_os_str().as_bytes(),
                    self.container.as_str().as_bytes(),
                ];
                let mut helper = Helper::spawn(about, stdio)
                    .map_err(|(detail, error)| self.os_error(detail, error))?;
                self.ask(&mut helper)
                    .map_err(|e| self.os_error("the helper does not take its request", e))?;
                helper
            }
        };
        helper.limited(begun, self.deadline, &self.verb);
        Ok(helper)
    }

    /// The helper that was started for this call and has taken it.
    fn started_ahead(&self) -> Option<Helper> {
        let mut ahead = self.ahead?.lock().unwrap_or_else(PoisonError::into_inner);
        let fits = |a: &mut Ahead| a.is_for(self.name, self.lxcpath.spelling(), self.container);
        let mut helper = ahead.take_if(fits)?.helper;
        // One that is gone is no loss: another one is started.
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
