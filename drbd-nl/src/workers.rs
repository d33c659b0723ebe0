//! Threads for calls that may take longer than a caller can wait.

use crate::socket::Deadline;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Runs each task on a thread of its own, up to a limit, so that threads do not pile up behind a request that hangs.
/// One finished thread is kept for the next task. It ends when this value is dropped; a thread that is still in the
/// kernel ends when its call returns.
#[derive(Debug)]
pub(crate) struct Workers(Arc<Shared>, usize);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    arrived: Condvar,
    freed: Condvar,
}

/// One of the tasks that may run at once.
struct Running(Arc<Shared>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.lock().running -= 1;
        self.0.freed.notify_one();
    }
}

#[derive(Default)]
struct Queue {
    /// Never more than there are threads for them.
    tasks: VecDeque<Task>,
    /// Threads that wait, or are about to.
    idle: usize,
    running: usize,
    closed: bool,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} idle)", self.idle)
    }
}

/// The work. Its argument is a callback that marks the thread as free for the
/// next task.
type Task = Box<dyn FnOnce(&mut dyn FnMut()) + Send>;

/// The result of a task, once. A channel would do, but it reads the clock more
/// often before it sleeps, which is a system call without a vDSO.
#[derive(Debug)]
pub(crate) struct Result<R>(Arc<Slot<R>>);

/// The task's end; when it is dropped, the waiting side learns that no result
/// will come.
struct Sender<R>(Arc<Slot<R>>);

#[derive(Debug)]
struct Slot<R> {
    told: Mutex<Told<R>>,
    arrived: Condvar,
}

#[derive(Debug)]
enum Told<R> {
    NotYet,
    Result(R),
    Never,
}

impl<R> Sender<R> {
    fn tell(&self, told: Told<R>) {
        let mut slot = self.0.told.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*slot, Told::NotYet) {
            *slot = told;
            drop(slot);
            self.0.arrived.notify_one();
        }
    }
}

impl<R> Drop for Sender<R> {
    fn drop(&mut self) {
        self.tell(Told::Never);
    }
}

impl<R> Result<R> {
    fn pair() -> (Sender<R>, Self) {
        let slot = Arc::new(Slot {
            told: Mutex::new(Told::NotYet),
            arrived: Condvar::new(),
        });
        (Sender(Arc::clone(&slot)), Self(slot))
    }

    /// Whether the result was taken, or will never come.
    pub(crate) fn is_over(&self) -> bool {
        let told = self.0.told.lock().unwrap_or_else(PoisonError::into_inner);
        matches!(*told, Told::Never)
    }

    /// Waits for the result up to the deadline, which is `left` from now;
    /// `None` when it does not come in time, or never.
    pub(crate) fn wait(&self, mut left: Duration, deadline: Deadline) -> Option<R> {
        let slot = &*self.0;
        let mut told = slot.told.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match std::mem::replace(&mut *told, Told::Never) {
                Told::Result(result) => return Some(result),
                Told::Never => return None,
                Told::NotYet => *told = Told::NotYet,
            }
            if left.is_zero() {
                return None;
            }
            let woken = slot.arrived.wait_timeout(told, left);
            told = woken.unwrap_or_else(PoisonError::into_inner).0;
            if matches!(*told, Told::NotYet) {
                left = deadline.left();
            }
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a task; `None` when there will be no more.
    fn next(&self) -> Option<Task> {
        let mut queue = self.lock();
        loop {
            if let Some(task) = queue.tasks.pop_front() {
                queue.idle -= 1;
                return Some(task);
            }
            if queue.closed || queue.idle > 1 {
                queue.idle -= 1;
                return None;
            }
            queue = self
                .arrived
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Workers {
    pub(crate) fn new(limit: usize) -> Self {
        Self(Arc::default(), limit)
    }

    /// Runs a task; `None` if others have used up the limit until the deadline.
    pub(crate) fn start<R: Send + 'static>(
        &self,
        deadline: Deadline,
        task: impl FnOnce() -> R + Send + 'static,
    ) -> io::Result<Option<Result<R>>> {
        let mut queue = self.0.lock();
        while queue.running >= self.1 {
            if deadline.passed() {
                return Ok(None);
            }
            let woken = self.0.freed.wait_timeout(queue, deadline.left());
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        queue.running += 1;
        let ((sender, given), running) = (Result::pair(), Running(Arc::clone(&self.0)));
        let task: Task = Box::new(move |free| {
            let result = task();
            // Before the result is sent: the receiver may start another task at
            // once.
            free();
            drop(running);
            // The caller may be gone; then the result is dropped.
            sender.tell(Told::Result(result));
        });
        if queue.idle > queue.tasks.len() {
            queue.tasks.push_back(task);
            drop(queue);
            self.0.arrived.notify_one();
            return Ok(Some(given));
        }
        drop(queue);
        let shared = Arc::clone(&self.0);
        std::thread::Builder::new()
            .name("drbd-nl".into())
            .spawn(move || {
                let mut task = Some(task);
                while let Some(run) = task {
                    run(&mut || shared.lock().idle += 1);
                    task = shared.next();
                }
            })?;
        Ok(Some(given))
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.lock().closed = true;
        self.0.arrived.notify_all();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::thread::ThreadId;

    impl<R> Result<R> {
        fn recv(self) -> Option<R> {
            self.wait(Duration::MAX, Deadline::after(Duration::MAX))
        }
    }

    impl Workers {
        fn begin<R: Send + 'static>(
            &self,
            task: impl FnOnce() -> R + Send + 'static,
        ) -> Option<Result<R>> {
            self.start(Deadline::PASSED, task).unwrap()
        }
    }

    #[test]
    fn no_task_begins_while_the_limit_is_used_up() {
        let (workers, (go, wait)) = (Workers::new(1), channel::<()>());
        let hung = workers.begin(move || wait.recv().is_err()).unwrap();
        assert!(workers.begin(me).is_none());
        drop(go);
        assert!(hung.recv().unwrap());
        assert!(workers.begin(me).is_some());
    }

    fn me() -> ThreadId {
        std::thread::current().id()
    }

    #[test]
    fn an_idle_worker_thread_is_reused_and_a_blocked_one_is_not() {
        let workers = Workers::new(3);
        let first = workers.begin(me).unwrap().recv().unwrap();
        assert_eq!(workers.begin(me).unwrap().recv().unwrap(), first);
        // Two tasks that take long do not wait for each other.
        let hang = || {
            let ((go, wait), (tell, begun)) = (channel::<()>(), channel());
            let done = workers.begin(move || {
                tell.send(()).unwrap();
                let _ = wait.recv();
                me()
            });
            begun.recv().unwrap();
            (go, done.unwrap())
        };
        let ((go_one, one), (go_two, two)) = (hang(), hang());
        let third = workers.begin(me).unwrap().recv().unwrap();
        drop(go_two);
        let second = two.recv().unwrap();
        drop(go_one);
        assert_eq!(one.recv().unwrap(), first);
        assert!(first != second && second != third && third != first);
        // A task that panics ends its thread, not the others.
        let lost = workers.begin(|| -> () { std::panic::resume_unwind(Box::new(())) });
        assert!(lost.unwrap().recv().is_none());
        workers.begin(me).unwrap().recv().unwrap();
    }

    #[test]
    fn worker_threads_exit_after_the_pool_is_dropped() {
        let workers = Workers::new(3);
        let shared = Arc::downgrade(&workers.0);
        let (go, wait) = channel::<()>();
        let kept = workers.begin(move || wait.recv().is_err()).unwrap();
        workers.begin(me).unwrap().recv().unwrap();
        drop(workers);
        drop(go);
        assert!(kept.recv().unwrap());
        // The last thread drops the shared state.
        while shared.strong_count() > 0 {
            std::thread::yield_now();
        }
    }
}
