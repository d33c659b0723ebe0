//! The containers of a served store after their start: which one is restarted, and when that does not help.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ha_failover::placement::Automatic;
use ha_failover::{Cluster, Node, Resource, Trouble};
use lxc_rs::{LxcPath, State, StateEvents};

/// How long a probe may take.
const PROBE: Duration = Duration::from_secs(5);

/// How long nothing is looked at while nothing is served here.
const RESTS: Duration = Duration::from_millis(500);

/// The containers that give no service, and why.
pub(super) type Troubles = BTreeMap<String, Trouble>;

/// What to do about them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cure {
    /// Restart this container, for this reason.
    Restart(String, String),
    /// Restarts do not help: serve on another node, or leave it as it is.
    Elsewhere(String),
    /// All has been well for so long that earlier troubles no longer count.
    Forget,
}

/// Counts the troubles of one service on this node.
#[derive(Clone, Debug)]
pub(super) struct Care {
    failed_probes: u32,
    restarts: u32,
    calm: Duration,
    /// Failed probes in a row.
    failed: BTreeMap<String, u32>,
    restarted: BTreeMap<String, u32>,
    well_since: Option<Duration>,
}

impl Care {
    pub(super) fn new(automatic: &Automatic) -> Self {
        Care {
            failed_probes: automatic.failed_probes,
            restarts: automatic.restarts,
            calm: automatic.calm,
            failed: BTreeMap::new(),
            restarted: BTreeMap::new(),
            well_since: None,
        }
    }

    /// Takes in what was seen of all containers at `now`.
    pub(super) fn sees(&mut self, now: Duration, troubles: &Troubles) -> Option<Cure> {
        self.failed.retain(|name, _| troubles.contains_key(name));
        if troubles.is_empty() {
            let since = *self.well_since.get_or_insert(now);
            if now < since + self.calm {
                return None;
            }
            self.well_since = Some(now);
            self.restarted.clear();
            return Some(Cure::Forget);
        }
        self.well_since = None;
        let mut cure = None;
        for (name, trouble) in troubles {
            let failed = self.failed.entry(name.clone()).or_default();
            *failed += 1;
            let enough = *trouble == Trouble::Ended || *failed >= self.failed_probes;
            // One at a time; the others wait for the next look.
            if !enough || cure.is_some() {
                continue;
            }
            *failed = 0;
            let restarted = self.restarted.entry(name.clone()).or_default();
            cure = Some(if *restarted < self.restarts {
                *restarted += 1;
                Cure::Restart(name.clone(), trouble.to_string())
            } else {
                Cure::Elsewhere(format!(
                    "container {name}: {trouble}, also after {restarted} restarts"
                ))
            });
        }
        cure
    }
}

/// Looks at the containers of `resource` for as long as somebody listens, while `serves` is set: when liblxc reports that
/// one has ended, and now and then by their probes.
pub(super) fn watch(
    cluster: &Cluster,
    resource: &str,
    automatic: &Automatic,
    serves: Arc<AtomicBool>,
    tell: impl Fn(Troubles) + Send + 'static,
) -> Result<(), String> {
    let (cluster, name, every) = (cluster.clone(), resource.to_owned(), automatic.probe_every);
    let work = move || {
        loop {
            thread::sleep(RESTS);
            if !serves.load(Ordering::SeqCst) {
                continue;
            }
            let Ok(node) = cluster.node(&name) else {
                continue;
            };
            let mut events = None;
            while serves.load(Ordering::SeqCst) {
                // What cannot be seen is in no trouble.
                if let Some(troubles) = look(&node, &serves) {
                    tell(troubles);
                }
                rest(node.resource(), &mut events, every, &serves);
            }
        }
    };
    let thread = thread::Builder::new().name("ha-probe".into());
    thread.spawn(work).map(drop).map_err(|e| e.to_string())
}

fn look(node: &Node, serves: &AtomicBool) -> Option<Troubles> {
    let mut troubles = Troubles::new();
    for container in &node.resource().containers {
        if !serves.load(Ordering::SeqCst) {
            return None;
        }
        if let Some(trouble) = node.trouble(&container.name, PROBE).ok()? {
            troubles.insert(container.name.clone(), trouble);
        }
    }
    Some(troubles)
}

/// Waits until the next probe, or until a container has ended.
fn rest(
    resource: &Resource,
    events: &mut Option<StateEvents>,
    every: Duration,
    serves: &AtomicBool,
) {
    let until = Instant::now() + every;
    if events.is_none() {
        *events = LxcPath::spelled(&resource.lxcpath)
            .and_then(|path| StateEvents::open(&path))
            .ok();
    }
    loop {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || !serves.load(Ordering::SeqCst) {
            return;
        }
        match events {
            Some(stream) => match stream.next(left.min(RESTS)) {
                Ok(Some(_)) => {
                    let ended = |name: &str| stream.states().get(name) == Some(&State::Stopped);
                    if resource.containers.iter().any(|c| ended(&c.name)) {
                        return;
                    }
                }
                Ok(None) => {}
                Err(_) => *events = None,
            },
            None => thread::sleep(left.min(RESTS)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn care() -> Care {
        Care {
            failed_probes: 3,
            restarts: 2,
            calm: Duration::from_secs(600),
            failed: BTreeMap::new(),
            restarted: BTreeMap::new(),
            well_since: None,
        }
    }

    fn troubles(all: &[(&str, Trouble)]) -> Troubles {
        let all = all.iter().cloned();
        all.map(|(name, why)| (name.to_owned(), why)).collect()
    }

    #[test]
    fn restarted_then_moved() {
        let mut care = care();
        let silent = || Trouble::NotReady("no answer".into());
        let unready = troubles(&[("web", silent())]);
        let mut cures = Vec::new();
        for second in 0..9 {
            cures.extend(care.sees(Duration::from_secs(second), &unready));
        }
        let restart = Cure::Restart("web".into(), "no answer".into());
        let elsewhere = "container web: no answer, also after 2 restarts";
        assert_eq!(
            cures,
            [restart.clone(), restart, Cure::Elsewhere(elsewhere.into())]
        );
        // Probes that fail now and then are not in a row.
        let mut care = self::care();
        for _ in 0..10 {
            assert_eq!(care.sees(Duration::ZERO, &unready), None);
            assert_eq!(care.sees(Duration::ZERO, &unready), None);
            assert_eq!(care.sees(Duration::ZERO, &Troubles::new()), None);
        }
    }

    #[test]
    fn one_that_has_ended_is_restarted_at_once() {
        let mut care = care();
        let both = troubles(&[("db", Trouble::Ended), ("web", Trouble::Ended)]);
        let at = Duration::from_secs;
        let why = "it has ended".to_owned();
        assert_eq!(
            care.sees(at(0), &both),
            Some(Cure::Restart("db".into(), why.clone()))
        );
        let web = troubles(&[("web", Trouble::Ended)]);
        assert_eq!(
            care.sees(at(1), &web),
            Some(Cure::Restart("web".into(), why.clone()))
        );
        assert_eq!(care.sees(at(2), &Troubles::new()), None);
        assert_eq!(care.sees(at(601), &Troubles::new()), None);
        assert_eq!(care.sees(at(602), &Troubles::new()), Some(Cure::Forget));
        for _ in 0..2 {
            let cure = care.sees(at(603), &web);
            assert_eq!(cure, Some(Cure::Restart("web".into(), why.clone())));
        }
        assert!(matches!(care.sees(at(604), &web), Some(Cure::Elsewhere(_))));
    }
}
