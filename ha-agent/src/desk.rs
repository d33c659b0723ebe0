//! What the tasks of all engines have in common: how other threads reach one, and how it carries an operation out.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ha_failover::operate::{self, Guard};
use ha_failover::silence::Timer;
use ha_failover::{Cluster, Event, Report, Request, Resource, What};

use super::events::Events;
use super::task::Shown;
use super::{now, point, say};

/// Between two looks while nothing happens.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// The side of a task that other threads have.
pub(super) struct Desk<News> {
    shown: Mutex<Shown>,
    looked_ms: AtomicU64,
    news: Mutex<Sender<News>>,
    bell: Bell,
}

/// The side of the task itself.
pub(super) struct Inbox<News> {
    news: Receiver<News>,
    rings: Receiver<()>,
    bell: Bell,
}

/// Ends a task's rest.
#[derive(Clone)]
pub(super) struct Bell {
    rings: SyncSender<()>,
    since: Arc<Mutex<Instant>>,
}

impl Bell {
    /// What was read of DRBD before `at` is too old for the task.
    fn outdates(&self, at: Instant) {
        let mut since = locked(&self.since);
        *since = at.max(*since);
    }

    pub(super) fn ring(&self) {
        self.outdates(Instant::now());
        // Full: then it wakes anyway.
        let _ = self.rings.try_send(());
    }
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<News> Desk<News> {
    pub(super) fn new(resource: &str, events: &Events) -> (Self, Inbox<News>) {
        let (sender, news) = channel();
        let (bell, rings) = sync_channel(1);
        let bell = Bell {
            rings: bell,
            since: Arc::new(Mutex::new(Instant::now())),
        };
        events.follow(resource, bell.clone());
        let desk = Desk {
            shown: Mutex::new(Shown {
                resource: resource.to_owned(),
                text: "is being looked at".to_owned(),
                ..Shown::default()
            }),
            looked_ms: AtomicU64::new(0),
            news: Mutex::new(sender),
            bell: bell.clone(),
        };
        desk.looked();
        (desk, Inbox { news, rings, bell })
    }

    pub(super) fn shown(&self) -> Shown {
        locked(&self.shown).clone()
    }

    /// Shows how things are, and says it if that is new.
    pub(super) fn show(&self, shows: &Shown) {
        let mut shown = locked(&self.shown);
        if shown.text != shows.text && !shows.text.is_empty() {
            say(&shows.resource, &shows.text);
        }
        shown.clone_from(shows);
    }

    /// How long ago the task has looked around.
    pub(super) fn quiet_for(&self) -> Duration {
        now().saturating_sub(Duration::from_millis(self.looked_ms.load(Ordering::SeqCst)))
    }

    pub(super) fn looked(&self) {
        let ms = u64::try_from(now().as_millis()).unwrap_or(u64::MAX);
        self.looked_ms.store(ms, Ordering::SeqCst);
    }

    pub(super) fn wake(&self) {
        self.bell.ring();
    }

    pub(super) fn tell(&self, news: News) {
        self.leave(news);
        self.wake();
    }

    /// News that can wait for the next tick.
    pub(super) fn leave(&self, news: News) {
        self.bell.outdates(Instant::now());
        // Without a task nobody listens.
        let _ = locked(&self.news).send(news);
    }
}

impl<News> Inbox<News> {
    pub(super) fn next(&self) -> Option<News> {
        self.news.try_recv().ok()
    }

    /// A reading of DRBD will do if it was begun after this: after all news, the task's last step, and the last tick.
    pub(super) fn since(&self) -> Instant {
        let past = past_tick(now());
        let at = Instant::now();
        self.bell.outdates(at.checked_sub(past).unwrap_or(at));
        *locked(&self.bell.since)
    }

    /// Waits until there is news, the resource has changed in DRBD, or the next tick has come. That is at the same moment
    /// for all tasks, so that they share what they read.
    pub(super) fn rest(&self) {
        self.rest_until(Duration::MAX);
    }

    /// [`Inbox::rest`], which ends at `due` at the latest unless that is over.
    pub(super) fn rest_until(&self, due: Duration) {
        self.bell.outdates(Instant::now());
        let at = now();
        let tick = TICK.saturating_sub(past_tick(at));
        let _ = self
            .rings
            .recv_timeout(due.checked_sub(at).unwrap_or(tick).min(tick));
    }
}

fn past_tick(at: Duration) -> Duration {
    Duration::from_micros(u64::try_from(at.as_micros() % TICK.as_micros()).unwrap_or_default())
}

/// Measures how long a service was away, as far as this node has seen it.
#[derive(Default)]
pub(super) struct Away {
    /// Since when no node is seen to serve.
    since: Option<Duration>,
    /// Since when it is being started here.
    starts: Duration,
}

impl Away {
    pub(super) fn sees(&mut self, served: bool) {
        self.since = (!served).then(|| self.since.unwrap_or_else(now));
    }

    pub(super) fn starts(&mut self) {
        self.starts = now();
    }

    /// Says how long it has taken.
    pub(super) fn started(&self, resource: &str) {
        if let Some(since) = self.since {
            let [all, start] =
                [since, self.starts].map(|at| now().saturating_sub(at).as_secs_f32());
            let text = format!("{all:.1} s without service, {start:.1} s of them to start it");
            say(resource, &text);
        }
    }
}

/// A timer that silences the containers of `resource`, and logs that.
pub(super) fn silencer(resource: &Resource) -> Result<Timer, String> {
    let name = resource.name.clone();
    Timer::new(resource, move |done| {
        say(&name, &format!("this node must step down; {done}"))
    })
    .map_err(|e| format!("{}: cannot start a thread: {e}", resource.name))
}

/// The cluster for a start while these nodes are not connected, which the journal names then.
pub(super) fn without(cluster: &Cluster, lost: &[String]) -> Cluster {
    if lost.is_empty() {
        return cluster.clone();
    }
    let reason = format!("failover-agent: it has lost {}", lost.join(", "));
    cluster.clone().because(Some(reason))
}

/// Carries a request out, and says what happens.
pub(super) fn operation(
    cluster: &Cluster,
    name: &str,
    request: &Request,
    guard: &Guard,
) -> Result<Report, String> {
    let cluster = cluster.clone().guarded(guard);
    operate::run(&cluster, name, request, &mut tells(name)).map_err(|e| e.chain())
}

/// Moves a service to another node as `failover switch` does, for this reason, and says what happens.
pub(super) fn moved(
    cluster: &Cluster,
    name: &str,
    to: &str,
    why: &str,
    guard: &Guard,
) -> Result<Report, String> {
    let cluster = cluster.clone().guarded(guard);
    let cluster = cluster.because(Some(format!("failover-agent: {why}")));
    operate::switch(&cluster, name, Some(to), &mut tells(name)).map_err(|e| e.chain())
}

fn tells(name: &str) -> impl FnMut(&Event) {
    move |event| {
        match &event.what {
            What::Begun { action, .. } => point("before", action.name()),
            What::Ended { action, .. } => point("after", action.name()),
            _ => {}
        }
        if !event.is_beginning() {
            say(name, &event.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 4 depends on it: DRBD is read after the record.
    #[test]
    fn no_reading_from_before_news_will_do() {
        let (desk, inbox) = Desk::new("r0", &Events::default());
        let all: [&dyn Fn(); 4] = [
            &|| desk.leave(()),
            &|| desk.tell(()),
            &|| desk.wake(),
            &|| inbox.rest(),
        ];
        for happens in all {
            let before = Instant::now();
            happens();
            assert!(inbox.since() >= before);
        }
        let before = Instant::now();
        std::thread::sleep(TICK);
        assert!(inbox.since() >= before);
    }
}
