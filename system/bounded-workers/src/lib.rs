#![doc = include_str!("../README.md")]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Is closed when its call has ended.
type Ended = watch::Receiver<()>;

/// A limit on the calls that run at once. `K` identifies the object of a call.
#[derive(Debug)]
pub struct Workers<K = ()> {
    permits: Arc<Semaphore>,
    dropped: Mutex<Vec<(K, Ended)>>,
}

impl<K: PartialEq> Workers<K> {
    /// At most `limit` calls run at once, including dropped ones.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(limit)),
            dropped: Mutex::default(),
        }
    }

    /// Runs `work` once a worker is free and the dropped calls on `object` have ended. It gets what is left of
    /// `timeout`. Returns `None` if it has not started within that time.
    ///
    /// # Panics
    ///
    /// If `work` does, and outside a tokio runtime with time enabled.
    pub async fn run<T: Send + 'static>(
        &self,
        object: Option<K>,
        timeout: Duration,
        work: impl FnOnce(Duration) -> T + Send + 'static,
    ) -> Option<T> {
        let (permit, left) = self.turn(object.as_ref(), timeout).await?;
        let (running, ended) = watch::channel(());
        let _note = NoteIfDropped(self, object.map(|object| (object, ended)));
        let task = tokio::task::spawn_blocking(move || {
            let _held = (permit, running);
            work(left)
        });
        match task.await.map_err(|error| error.try_into_panic()) {
            Ok(result) => Some(result),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => None,
        }
    }

    /// Returns a worker's permit, and what is left of `timeout`.
    async fn turn(
        &self,
        object: Option<&K>,
        timeout: Duration,
    ) -> Option<(OwnedSemaphorePermit, Duration)> {
        // A call that need not wait reads no clock, which is a system call on some kernels.
        if self.dropped_call_on(object).is_none()
            && let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned()
        {
            return Some((permit, timeout));
        }
        let begun = Instant::now();
        let turn = async {
            while let Some(mut ended) = self.dropped_call_on(object) {
                // Nothing is ever sent, so this fails when the call ends.
                let _ = ended.changed().await;
            }
            Arc::clone(&self.permits).acquire_owned().await
        };
        let permit = tokio::time::timeout(timeout, turn).await.ok()?.ok()?;
        Some((permit, timeout.saturating_sub(begun.elapsed())))
    }

    fn dropped_call_on(&self, object: Option<&K>) -> Option<Ended> {
        let mut dropped = self.dropped();
        dropped.retain(|(_, ended)| is_running(ended));
        let (_, ended) = dropped.iter().find(|(other, _)| Some(other) == object)?;
        Some(ended.clone())
    }
}

impl<K> Workers<K> {
    fn dropped(&self) -> MutexGuard<'_, Vec<(K, Ended)>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_running(ended: &Ended) -> bool {
    ended.has_changed().is_ok()
}

/// Records a call that outlives its future.
struct NoteIfDropped<'a, K>(&'a Workers<K>, Option<(K, Ended)>);

impl<K> Drop for NoteIfDropped<'_, K> {
    fn drop(&mut self) {
        if let Some(call) = self.1.take().filter(|(_, ended)| is_running(ended)) {
            self.0.dropped().push(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    const SHORT: Duration = Duration::from_millis(10);

    /// Starts and drops a call that lasts as long as the returned sender.
    async fn drop_a_call(workers: &Workers<u8>, object: u8) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        let call = workers.run(Some(object), Duration::MAX, move |_| released.recv());
        assert!(tokio::time::timeout(SHORT, call).await.is_err());
        release
    }

    #[tokio::test]
    async fn call_waits_only_for_the_dropped_calls_on_its_object() {
        let workers = Workers::new(2);
        let release = drop_a_call(&workers, 1).await;
        assert_eq!(workers.run(Some(1), SHORT, |_| ()).await, None);
        assert_eq!(workers.run(Some(2), SHORT, |_| ()).await, Some(()));
        drop(release);
        assert_eq!(workers.run(Some(1), Duration::MAX, |_| ()).await, Some(()));
    }

    #[tokio::test]
    async fn dropped_calls_count_towards_the_limit() {
        let workers = Workers::new(1);
        let release = drop_a_call(&workers, 1).await;
        assert_eq!(workers.run(None, SHORT, |_| ()).await, None);
        drop(release);
        assert_eq!(workers.run(None, Duration::MAX, |_| ()).await, Some(()));
    }
}
