#![doc = include_str!("../README.md")]

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};

/// The least time in which tokio may start a thread, so that a call with a timeout of zero is made.
const LEAST_TO_START: Duration = Duration::from_secs(1);

/// What a call works on, as far as that decides the order of calls.
pub trait Claim {
    /// Whether this call must wait for the end of an `earlier` one, whose future may have been dropped.
    fn waits_for(&self, earlier: &Self, is_dropped: bool) -> bool;

    /// Whether it may be what ends the hang of others. Such calls have as many workers again.
    fn is_urgent(&self) -> bool {
        false
    }
}

/// For calls that wait for no other.
impl Claim for () {
    fn waits_for(&self, (): &Self, _: bool) -> bool {
        false
    }
}

/// A limit on the calls that run at once, and their order.
#[derive(Debug)]
pub struct Workers<C = ()> {
    /// For the usual calls, and for the urgent ones.
    permits: [Arc<Semaphore>; 2],
    calls: Mutex<Vec<(C, Arc<Call>)>>,
}

#[derive(Debug)]
struct Call {
    /// Is closed when the call has ended. Nothing is ever sent.
    ended: watch::Receiver<()>,
    /// The worker has started, or the future has given up, whichever set this first.
    is_decided: AtomicBool,
    is_dropped: AtomicBool,
}

impl Call {
    fn decide(&self) -> bool {
        !self.is_decided.swap(true, SeqCst)
    }
}

/// Lives as long as the future of a call.
struct Awaited(Arc<Call>);

impl Drop for Awaited {
    fn drop(&mut self) {
        self.0.decide();
        self.0.is_dropped.store(true, SeqCst);
    }
}

impl<C: Claim> Workers<C> {
    /// At most `limit` calls run at once, including dropped ones.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self {
            permits: [limit; 2].map(|limit| Arc::new(Semaphore::new(limit))),
            calls: Mutex::default(),
        }
    }

    /// Runs `work` once the calls that `claim` waits for have ended, and a worker is free. It gets what is left of
    /// `timeout`. Returns `None` if it has not started within that time.
    ///
    /// # Panics
    ///
    /// If `work` does, and outside a tokio runtime with time enabled.
    pub async fn run<T: Send + 'static>(
        &self,
        claim: C,
        timeout: Duration,
        work: impl FnOnce(Duration) -> T + Send + 'static,
    ) -> Option<T> {
        // Without a timeout no clock is read, which is a system call on some kernels.
        let begun = (timeout != Duration::MAX).then(Instant::now);
        let left = move || begun.map_or(timeout, |it| timeout.saturating_sub(it.elapsed()));
        let (running, ended) = watch::channel(());
        let call = Arc::new(Call {
            ended,
            is_decided: false.into(),
            is_dropped: false.into(),
        });
        let awaited = Awaited(Arc::clone(&call));
        let permits = Arc::clone(&self.permits[usize::from(claim.is_urgent())]);
        self.calls().push((claim, Arc::clone(&call)));
        let turn = async {
            while let Some(mut ended) = self.earlier_call_that_delays(&call) {
                let _ = ended.changed().await;
            }
            permits.acquire_owned().await
        };
        let permit = within(timeout, turn).await?.ok()?;
        let mut task = tokio::task::spawn_blocking(move || {
            let _held = (permit, running);
            call.decide().then(|| work(left()))
        });
        let joined = match within(left().max(LEAST_TO_START), &mut task).await {
            Some(joined) => joined,
            None if awaited.0.decide() => return None,
            None => task.await,
        };
        match joined.map_err(|error| error.try_into_panic()) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => None,
        }
    }

    /// Whether a call has outlived its future.
    pub fn has_dropped_calls(&self) -> bool {
        (self.calls().iter()).any(|(_, call)| call.is_dropped.load(SeqCst))
    }

    fn earlier_call_that_delays(&self, call: &Arc<Call>) -> Option<watch::Receiver<()>> {
        let calls = self.calls();
        let position = calls.iter().position(|(_, it)| Arc::ptr_eq(it, call))?;
        let ((claim, _), earlier) = calls[..=position].split_last()?;
        let delays =
            |(other, it): &&(C, Arc<Call>)| claim.waits_for(other, it.is_dropped.load(SeqCst));
        Some(earlier.iter().rfind(delays)?.1.ended.clone())
    }

    /// Those that have not ended, in the order of their arrival.
    fn calls(&self) -> MutexGuard<'_, Vec<(C, Arc<Call>)>> {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.retain(|(_, call)| call.ended.has_changed().is_ok());
        calls
    }
}

async fn within<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    match timeout {
        Duration::MAX => Some(future.await),
        _ => tokio::time::timeout(timeout, future).await.ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use tokio::sync::oneshot;

    const SHORT: Duration = Duration::from_millis(10);

    struct Object(u8);

    impl Claim for Object {
        fn waits_for(&self, earlier: &Self, is_dropped: bool) -> bool {
            is_dropped && self.0 == earlier.0
        }
    }

    /// Starts and drops a call that lasts as long as the returned sender.
    async fn drop_a_call(workers: &Workers<Object>, object: u8) -> mpsc::Sender<()> {
        let ((release, released), (start, started)) = (mpsc::channel(), oneshot::channel());
        let work = move |_| (start.send(()), released.recv());
        tokio::select! {
            _ = workers.run(Object(object), Duration::MAX, work) => unreachable!(),
            _ = started => release,
        }
    }

    #[tokio::test]
    async fn call_waits_only_for_the_calls_that_its_claim_names() {
        let workers = Workers::new(2);
        let release = drop_a_call(&workers, 1).await;
        assert_eq!(workers.run(Object(1), SHORT, |_| ()).await, None);
        assert_eq!(
            workers.run(Object(2), Duration::MAX, |_| ()).await,
            Some(())
        );
        drop(release);
        assert_eq!(
            workers.run(Object(1), Duration::MAX, |_| ()).await,
            Some(())
        );
    }

    #[tokio::test]
    async fn dropped_calls_count_towards_the_limit() {
        let workers = Workers::new(1);
        let release = drop_a_call(&workers, 1).await;
        assert_eq!(workers.run(Object(2), SHORT, |_| ()).await, None);
        drop(release);
        assert_eq!(
            workers.run(Object(2), Duration::MAX, |_| ()).await,
            Some(())
        );
    }

    struct Turn(bool);

    impl Claim for Turn {
        fn waits_for(&self, _: &Self, _: bool) -> bool {
            !self.0
        }

        fn is_urgent(&self) -> bool {
            self.0
        }
    }

    #[tokio::test]
    async fn calls_run_in_their_order_and_an_urgent_one_gets_past_them() {
        let (workers, order) = (Arc::new(Workers::new(1)), Arc::new(Mutex::new(Vec::new())));
        let (release, released) = mpsc::channel::<()>();
        let mut tasks = tokio::task::JoinSet::new();
        let mut released = Some(released);
        for number in 0..20 {
            let (workers, order, released) =
                (Arc::clone(&workers), Arc::clone(&order), released.take());
            let work = move |_| {
                released.map(|it| it.recv());
                order.lock().expect("no panic").push(number);
            };
            tasks.spawn(async move { workers.run(Turn(false), Duration::MAX, work).await });
            tokio::task::yield_now().await;
        }
        workers
            .run(Turn(true), Duration::MAX, |_| drop(release))
            .await;
        tasks.join_all().await;
        assert_eq!(*order.lock().expect("no panic"), Vec::from_iter(0..20));
    }

    #[test]
    fn call_that_waits_for_a_thread_never_starts_after_a_drop_or_its_timeout() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().max_blocking_threads(1).build();
        runtime.expect("a runtime").block_on(async {
            let (workers, (start, started)) = (Workers::new(4), mpsc::channel());
            let release = drop_a_call(&workers, 1).await;
            let own = start.clone();
            let dropped = workers.run(Object(2), Duration::MAX, move |_| own.send(()));
            assert!(tokio::time::timeout(SHORT, dropped).await.is_err());
            assert_eq!(
                workers.run(Object(3), SHORT, move |_| start.send(())).await,
                None
            );
            drop(release);
            assert!(started.recv().is_err());
        });
    }
}
