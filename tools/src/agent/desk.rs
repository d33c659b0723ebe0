//! What the tasks of all engines have in common: how other threads reach one, and how it carries an operation out.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use ha_failover::operate::{self, Guard};
use ha_failover::{Cluster, Event, Report, Request, What};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::task::Shown;
use super::view::Losses;
use super::{now, point, say};

/// Between two looks while nothing happens.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// The side of a task that other threads have.
pub(super) struct Desk<News> {
    shown: Mutex<Shown>,
    looked_ms: AtomicU64,
    news: Mutex<Sender<News>>,
    waker: UnixStream,
}

/// The side of the task itself.
pub(super) struct Inbox<News> {
    news: Receiver<News>,
    wakes: UnixStream,
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<News> Desk<News> {
    pub(super) fn new(resource: &str) -> io::Result<(Self, Inbox<News>)> {
        let (sender, news) = channel();
        let (wakes, waker) = UnixStream::pair()?;
        for end in [&wakes, &waker] {
            end.set_nonblocking(true)?;
        }
        let desk = Desk {
            shown: Mutex::new(Shown {
                resource: resource.to_owned(),
                text: "is being looked at".to_owned(),
                ..Shown::default()
            }),
            looked_ms: AtomicU64::new(0),
            news: Mutex::new(sender),
            waker,
        };
        desk.looked();
        Ok((desk, Inbox { news, wakes }))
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
        // Full: then it wakes anyway.
        let _ = (&self.waker).write(&[0]);
    }

    pub(super) fn tell(&self, news: News) {
        // Without a task nobody listens.
        let _ = locked(&self.news).send(news);
        self.wake();
    }
}

impl<News> Inbox<News> {
    pub(super) fn next(&self) -> Option<News> {
        self.news.try_recv().ok()
    }

    /// Waits until there is news, DRBD has changed, or some time has passed.
    pub(super) fn rest(&self, losses: &Losses) {
        let mut fds = vec![PollFd::new(self.wakes.as_fd(), PollFlags::POLLIN)];
        if let Some(watcher) = losses.watcher() {
            fds.push(PollFd::new(watcher.as_fd(), PollFlags::POLLIN));
        }
        let tick = PollTimeout::try_from(TICK).unwrap_or(PollTimeout::ZERO);
        if poll(&mut fds, tick).is_err() {
            thread::sleep(TICK);
        }
        while matches!((&self.wakes).read(&mut [0; 64]), Ok(1..)) {}
    }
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

/// Carries a request out, and says what happens.
pub(super) fn operation(
    cluster: &Cluster,
    name: &str,
    request: &Request,
    guard: &Guard,
) -> Result<Report, String> {
    let cluster = cluster.clone().guarded(guard);
    let cluster = cluster.because(Some("failover-agent".into()));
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
