//! Threads for blocking work. Work never waits for a thread, because any of them may hang.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::runtime::{locked, spawn};

/// Further threads exit when their work is done.
const MAX_IDLE: usize = 16;

pub(super) type Work = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub(super) struct Workers {
    name: &'static str,
    shared: Arc<(Mutex<Queue>, Condvar)>,
}

#[derive(Default)]
struct Queue {
    work: VecDeque<Work>,
    idle: usize,
}

impl Workers {
    /// `name` is that of the threads, as `top -H` shows it.
    pub(super) fn new(name: &'static str) -> Self {
        Workers {
            name,
            shared: Arc::default(),
        }
    }

    pub(super) fn run(&self, work: impl FnOnce() + Send + 'static) {
        let (queue, filled) = &*self.shared;
        let mut queue = locked(queue);
        queue.work.push_back(Box::new(work));
        let enough = queue.idle >= queue.work.len();
        drop(queue);
        if enough {
            return filled.notify_one();
        }
        let workers = self.clone();
        // The work then stays queued for the next thread that becomes free.
        if let Err(e) = spawn(self.name, move || workers.serve()) {
            tracing::error!("{e}");
        }
    }

    fn serve(&self) {
        let (queue, filled) = &*self.shared;
        loop {
            let mut queue = locked(queue);
            if queue.idle < MAX_IDLE {
                queue.idle += 1;
                queue = filled
                    .wait_while(queue, |queue| queue.work.is_empty())
                    .unwrap_or_else(PoisonError::into_inner);
                queue.idle -= 1;
            }
            let Some(work) = queue.work.pop_front() else {
                return;
            };
            drop(queue);
            work();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_job_does_not_delay_other_jobs() {
        let workers = Workers::new("test");
        for count in [3, 40, 40] {
            let all = Arc::new(std::sync::Barrier::new(count + 1));
            for all in vec![Arc::clone(&all); count] {
                workers.run(move || {
                    all.wait();
                });
            }
            all.wait();
        }
    }
}
