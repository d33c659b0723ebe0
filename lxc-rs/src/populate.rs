//! The caller's code that fills a new root file system.
#![allow(
    unsafe_code,
    reason = "lets a closure that is not `Send` be part of a type that is"
)]

use std::mem::ManuallyDrop;
use std::path::Path;
use std::thread::{self, ThreadId};

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Closure<'a> = Box<dyn FnOnce(&Path) -> Result<(), BoxError> + 'a>;

/// A closure that is only called or dropped on a thread where that is sound.
pub(crate) struct Populate<'a> {
    closure: ManuallyDrop<Option<Closure<'a>>>,
    /// Invariant: the thread that supplied the closure; `None` only if the closure is `Send`.
    home: Option<ThreadId>,
}

// SAFETY: only `take` accesses the closure, and by the invariant on `home` it does so only if the
// closure is `Send` or on the thread that supplied it. Thread ids are never reused.
unsafe impl Send for Populate<'_> {}

impl<'a> Populate<'a> {
    pub(crate) fn local(closure: impl FnOnce(&Path) -> Result<(), BoxError> + 'a) -> Self {
        Self {
            closure: ManuallyDrop::new(Some(Box::new(closure))),
            home: Some(thread::current().id()),
        }
    }

    pub(crate) fn sendable(
        closure: impl FnOnce(&Path) -> Result<(), BoxError> + Send + 'a,
    ) -> Self {
        Self {
            closure: ManuallyDrop::new(Some(Box::new(closure))),
            home: None,
        }
    }

    /// The closure; `None` on a thread that must not use it.
    pub(crate) fn take(&mut self) -> Option<Closure<'a>> {
        let allowed = self.home.is_none_or(|home| home == thread::current().id());
        allowed.then(|| self.closure.take()).flatten()
    }
}

impl Drop for Populate<'_> {
    /// Leaks a closure that belongs to another thread.
    fn drop(&mut self) {
        drop(self.take());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn a_closure_that_is_not_send_is_neither_called_nor_dropped_on_another_thread() {
        let shared = Rc::new(());
        let local = || {
            let copy = Rc::clone(&shared);
            Populate::local(move |_| {
                drop(copy);
                Ok(())
            })
        };
        let usable = |mut moved: Populate<'static>| {
            let thread = thread::spawn(move || moved.take().is_some());
            thread.join().unwrap()
        };
        drop(local());
        assert!(local().take().is_some());
        assert_eq!(Rc::strong_count(&shared), 1);
        assert!(!usable(local()));
        assert_eq!(Rc::strong_count(&shared), 2);
        assert!(usable(Populate::sendable(|_| Ok(()))));
    }
}
