//! UDP heartbeats, which notice a failed peer sooner than DRBD's pings.
//!
//! They are never evidence: silence only resets a DRBD connection, and no datagram stops a service.
//! They are [signed](session), because a false one could hide a failure or cause a false alarm. A
//! peer that has not been heard raises no alarm, so nodes that share no secret rely on DRBD's pings.
//! Neither does a peer whose kernel answers an [`Echo`]: only its agent hangs.

mod echo;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ha_core::secret::Secret;
use ha_failover::Resource;

use self::echo::Echo;
use self::session::{Beat, Session};
use crate::error::{Error, Result};
use crate::host::Input;
use crate::runtime::{Notify, locked, now, spawn};

const GOODBYE: Beat = Beat {
    is_goodbye: true,
    lacks_etcd: false,
};

/// The most datagrams that are read in one interval, so that a flood cannot stop the sending.
const MAX_BATCH: usize = 1024;

/// How long a datagram, or the report of a closed port, shows that the way is open.
const RECENT: Duration = Duration::from_secs(5);

/// How long a peer's heartbeats do not count after its port was closed. Its kernel reports that only once a second.
const REOPENING: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq)]
struct Settings {
    interval: Duration,
    timeout: Duration,
    /// The secrets that each peer shares with this node, in the order of their stores.
    peers: BTreeMap<IpAddr, Vec<Secret>>,
}

/// What a link's thread shares with the supervisor.
#[derive(Default)]
struct Contacts {
    /// When each peer was last heard, had its port closed, and said that it lacks etcd.
    heard: BTreeMap<IpAddr, Duration>,
    closed: BTreeMap<IpAddr, Duration>,
    without_etcd: BTreeMap<IpAddr, Duration>,
    /// The stores of this node that lack etcd.
    stores_without_etcd: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct Heartbeats {
    /// By local address and port.
    links: BTreeMap<SocketAddr, Link>,
    link_of_store: BTreeMap<String, SocketAddr>,
    withholding_stores: BTreeSet<String>,
}

struct Link {
    settings: Settings,
    stop: Arc<AtomicBool>,
    withheld: Arc<AtomicBool>,
    contacts: Arc<Mutex<Contacts>>,
    thread: Option<JoinHandle<()>>,
}

impl Heartbeats {
    /// Stores that share a link get the shortest interval and the longest timeout. `secret` returns
    /// DRBD's shared secret for a store and a peer.
    pub(super) fn configure<'a>(
        &mut self,
        me: &str,
        resources: impl Iterator<Item = &'a Resource>,
        secret: impl Fn(&str, &str) -> Option<Secret>,
        notify: &Notify,
    ) {
        let mut wanted = BTreeMap::new();
        self.link_of_store.clear();
        for resource in resources.filter(|resource| resource.has_data(me)) {
            let Some(heartbeat) = resource
                .automatic
                .as_ref()
                .and_then(|a| a.heartbeat.as_ref())
            else {
                continue;
            };
            let local = SocketAddr::new(resource.nodes[me].address, heartbeat.port);
            self.link_of_store.insert(resource.name.clone(), local);
            let settings = wanted.entry(local).or_insert(Settings {
                interval: Duration::MAX,
                timeout: Duration::ZERO,
                peers: BTreeMap::new(),
            });
            settings.interval = settings.interval.min(heartbeat.interval);
            settings.timeout = settings.timeout.max(heartbeat.timeout);
            for peer in resource.others(me) {
                let secrets = settings
                    .peers
                    .entry(resource.nodes[peer].address)
                    .or_default();
                match secret(&resource.name, peer) {
                    Some(secret) if !secrets.contains(&secret) => secrets.push(secret),
                    Some(_) => {}
                    None => tracing::warn!(
                        "{}: heartbeats with {peer} need a `shared-secret` in drbd.conf",
                        resource.name
                    ),
                }
            }
        }
        self.links
            .retain(|local, link| wanted.get(local) == Some(&link.settings));
        wanted.retain(|local, _| !self.links.contains_key(local));
        for (local, settings) in wanted {
            let echoes = settings.peers.keys().filter_map(|peer| {
                let failed = |e: &_| tracing::warn!("cannot ping {peer}: {e}");
                Echo::new(local.ip(), *peer).inspect_err(failed).ok()
            });
            let echoes = echoes.collect();
            match Link::start(local, settings, echoes, Arc::clone(notify)) {
                Ok(link) => drop(self.links.insert(local, link)),
                Err(e) => tracing::error!("{e}; only DRBD's pings detect a failed node"),
            }
        }
        self.update_withheld();
    }

    /// While a store withholds the heartbeats of its link, the peers are told to expect none.
    pub(super) fn withhold(&mut self, store: &str, withholds: bool) {
        let changed = if withholds {
            self.withholding_stores.insert(store.to_owned())
        } else {
            self.withholding_stores.remove(store)
        };
        if changed {
            self.update_withheld();
        }
    }

    /// See [`Host::hears`](crate::host::Host::hears).
    pub(super) fn hears(&self, peer: IpAddr) -> Option<bool> {
        let hears = self.is_recent(peer, |it| &it.heard);
        (hears || !self.is_recent(peer, |it| &it.closed)).then_some(hears)
    }

    pub(super) fn lacks_etcd(&self, peer: IpAddr) -> bool {
        self.is_recent(peer, |it| &it.without_etcd)
    }

    fn is_recent(&self, peer: IpAddr, times: fn(&Contacts) -> &BTreeMap<IpAddr, Duration>) -> bool {
        let last = |link: &Link| times(&locked(&link.contacts)).get(&peer).copied();
        let mut all = self.links.values().filter_map(last);
        all.any(|at| now() < at + RECENT)
    }

    pub(super) fn report_etcd(&self, store: &str, is_lacking: bool) {
        let local = self.link_of_store.get(store);
        if let Some(link) = local.and_then(|local| self.links.get(local)) {
            let stores = &mut locked(&link.contacts).stores_without_etcd;
            if is_lacking {
                stores.insert(store.to_owned());
            } else {
                stores.remove(store);
            }
        }
    }

    fn update_withheld(&self) {
        for (local, link) in &self.links {
            let mut stores = self.withholding_stores.iter();
            let withheld = stores.any(|store| self.link_of_store.get(store) == Some(local));
            link.withheld.store(withheld, Ordering::SeqCst);
        }
    }
}

impl Link {
    fn start(
        local: SocketAddr,
        settings: Settings,
        echoes: Vec<Echo>,
        notify: Notify,
    ) -> Result<Self> {
        let failed = |e| Error::io(format_args!("heartbeat on {local}"), e);
        let socket = UdpSocket::bind(local).map_err(failed)?;
        socket.set_nonblocking(true).map_err(failed)?;
        let (stop, withheld) = <(Arc<AtomicBool>, Arc<AtomicBool>)>::default();
        let is_withheld = Arc::clone(&withheld);
        let contacts = Arc::<Mutex<Contacts>>::default();
        let noted = Arc::clone(&contacts);
        let (
            stopped,
            Settings {
                interval,
                timeout,
                peers,
            },
        ) = (Arc::clone(&stop), settings.clone());
        // Only a connected socket learns that the peer's port is closed.
        let mut senders = Vec::new();
        let mut sessions = BTreeMap::new();
        for (address, secrets) in &peers {
            let session = Session::new(secrets, local.ip(), *address, timeout).map_err(failed)?;
            sessions.insert(*address, session);
            let sender = UdpSocket::bind((local.ip(), 0)).map_err(failed)?;
            sender.set_nonblocking(true).map_err(failed)?;
            senders.push((*address, sender));
        }
        let thread = spawn("ha-heartbeat", move || {
            let send = |sessions: &mut BTreeMap<IpAddr, Session>, beat| {
                for (peer, sender) in &senders {
                    let Some(message) = &sessions.get_mut(peer).and_then(|it| it.sign(beat)) else {
                        continue;
                    };
                    // It connects here, because there may be no route at first.
                    if sender.send(message).is_err() {
                        let _ = sender
                            .connect((*peer, local.port()))
                            .and_then(|()| sender.send(message));
                    }
                }
            };
            let (mut detector, mut buffer) = (Detector::default(), [0; 128]);
            let (mut ignored_until, mut longest_silence) = (BTreeMap::new(), timeout / 3);
            while !stopped.load(Ordering::SeqCst) {
                let beat = Beat {
                    is_goodbye: is_withheld.load(Ordering::SeqCst),
                    lacks_etcd: !locked(&noted).stores_without_etcd.is_empty(),
                };
                send(&mut sessions, beat);
                thread::park_timeout(interval);
                for _ in 0..MAX_BATCH {
                    let Ok((length, from)) = socket.recv_from(&mut buffer) else {
                        break;
                    };
                    let peer = from.ip();
                    if let Some(session) = sessions.get_mut(&peer)
                        && let Some(beat) = session.accept(&buffer[..length], now())
                        && ignored_until.get(&peer).is_none_or(|until| now() > *until)
                    {
                        let silence = detector.receive(peer, beat);
                        if silence > longest_silence {
                            longest_silence = silence;
                            tracing::info!(
                                "the heartbeats from {peer} have paused for {silence:?}, the longest so far; their timeout is {timeout:?}"
                            );
                        }
                        let mut contacts = locked(&noted);
                        contacts.heard.insert(peer, now());
                        if beat.lacks_etcd {
                            contacts.without_etcd.insert(peer, now());
                        }
                    }
                }
                // The peer's kernel has answered: its agent was killed, and the node is alive.
                for (peer, sender) in &senders {
                    if matches!(sender.take_error(), Ok(Some(e)) if e.kind() == ErrorKind::ConnectionRefused)
                    {
                        detector.receive(*peer, GOODBYE);
                        ignored_until.insert(*peer, now() + REOPENING);
                        locked(&noted).closed.insert(*peer, now());
                    }
                }
                for echo in &echoes {
                    if echo.take_reply() {
                        detector.excuse(echo.peer);
                    } else if detector.silence(echo.peer) > interval {
                        echo.request();
                    }
                }
                detector.advance(interval, timeout, |peer| notify(Input::HeartbeatLost(peer)));
            }
            // Repeated, because a lost one causes a false alarm.
            for _ in 0..3 {
                send(&mut sessions, GOODBYE);
            }
        })?;
        Ok(Link {
            settings,
            stop,
            withheld,
            contacts,
            thread: Some(thread),
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

/// Measures each peer's silence in this node's own intervals, so a stall here raises no alarm.
#[derive(Default)]
struct Detector(BTreeMap<IpAddr, Duration>);

impl Detector {
    /// Returns how long the peer has been silent.
    fn receive(&mut self, peer: IpAddr, beat: Beat) -> Duration {
        let silence = if beat.is_goodbye {
            self.0.remove(&peer)
        } else {
            self.0.insert(peer, Duration::ZERO)
        };
        silence.unwrap_or_default()
    }

    fn silence(&self, peer: IpAddr) -> Duration {
        self.0.get(&peer).copied().unwrap_or_default()
    }

    /// Forgives the silence so far. A peer that has said goodbye stays unwatched.
    fn excuse(&mut self, peer: IpAddr) {
        self.0
            .entry(peer)
            .and_modify(|silence| *silence = Duration::ZERO);
    }

    fn advance(&mut self, interval: Duration, timeout: Duration, mut lost: impl FnMut(IpAddr)) {
        self.0.retain(|peer, silence| {
            let alive = *silence < timeout;
            *silence += interval;
            if !alive {
                lost(*peer);
            }
            alive
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const ALIVE: Beat = Beat {
        is_goodbye: false,
        lacks_etcd: false,
    };

    fn secrets() -> Vec<Secret> {
        vec![Secret::new("hush")]
    }

    /// Plays the peer at `socket`, and sends one heartbeat that the link at `link` believes.
    fn answer_first_heartbeat(socket: &UdpSocket, link: SocketAddr) -> Session {
        let address = socket.local_addr().unwrap().ip();
        let mut session = Session::new(&secrets(), address, link.ip(), Duration::ZERO).unwrap();
        let mut buffer = [0; 128];
        let length = socket.recv(&mut buffer).unwrap();
        session.accept(&buffer[..length], now());
        socket.send_to(&session.sign(ALIVE).unwrap(), link).unwrap();
        session
    }

    #[test]
    fn heartbeat_alarm_is_raised_for_a_silent_peer_but_not_for_a_closed_port() {
        let [local, killed, hung] = [1, 2, 3].map(|n| IpAddr::from([127, 77, 0, n]));
        let first = UdpSocket::bind((killed, 0)).unwrap();
        let port = first.local_addr().unwrap().port();
        let second = UdpSocket::bind((hung, port)).unwrap();
        let settings = Settings {
            interval: Duration::from_millis(10),
            timeout: Duration::from_millis(500),
            peers: [(killed, secrets()), (hung, secrets())].into(),
        };
        let (alarms, received) = std::sync::mpsc::channel();
        let notify: Notify = Arc::new(move |input| {
            if let Input::HeartbeatLost(peer) = input {
                let _ = alarms.send(peer);
            }
        });
        let link = Link::start((local, port).into(), settings, Vec::new(), notify).unwrap();
        answer_first_heartbeat(&first, (local, port).into());
        drop(first);
        answer_first_heartbeat(&second, (local, port).into());
        assert_eq!(received.recv().unwrap(), hung);
        drop(link);
        assert_eq!(received.try_recv().ok(), None);
    }

    #[test]
    fn shared_link_sends_goodbye_instead_of_heartbeats_while_any_store_suspends_them() {
        let [local, peer] = [4, 5].map(|n| IpAddr::from([127, 77, 0, n]));
        let receiver = UdpSocket::bind((peer, 0)).unwrap();
        receiver
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let local = SocketAddr::new(local, receiver.local_addr().unwrap().port());
        let settings = Settings {
            interval: Duration::from_millis(10),
            timeout: Duration::from_millis(500),
            peers: [(peer, secrets())].into(),
        };
        let mut heartbeats = Heartbeats {
            links: [(
                local,
                Link::start(local, settings, Vec::new(), Arc::new(drop)).unwrap(),
            )]
            .into(),
            link_of_store: [("r0".into(), local), ("r1".into(), local)].into(),
            ..Heartbeats::default()
        };
        let mut session = answer_first_heartbeat(&receiver, local);
        for (store, withholds, expected) in [
            ("on another link", true, ALIVE),
            ("r0", true, GOODBYE),
            ("r1", false, GOODBYE),
            ("r0", false, ALIVE),
        ] {
            heartbeats.withhold(store, withholds);
            let withheld = heartbeats.links[&local].withheld.load(Ordering::SeqCst);
            assert_eq!(withheld, expected == GOODBYE, "{store}");
            let mut buffer = [0; 128];
            let is_expected = |_| {
                let length = receiver.recv(&mut buffer).unwrap();
                session.accept(&buffer[..length], now()) == Some(expected)
            };
            assert!((0..1000).any(is_expected), "{store}");
        }
    }

    #[test]
    fn silent_peer_raises_one_alarm_and_a_peer_that_said_goodbye_none() {
        let [fails, exits, runs] = [1, 2, 3].map(|n| IpAddr::from([127, 77, 0, n]));
        let mut detector = Detector::default();
        for (peer, message) in [(fails, ALIVE), (exits, ALIVE), (exits, GOODBYE)] {
            detector.receive(peer, message);
        }
        let (interval, mut alarms) = (Duration::from_millis(50), Vec::new());
        for round in 0..20 {
            detector.receive(runs, ALIVE);
            detector.advance(interval, 6 * interval, |peer| alarms.push((round, peer)));
        }
        assert_eq!(alarms, [(6, fails)]);
    }
}
