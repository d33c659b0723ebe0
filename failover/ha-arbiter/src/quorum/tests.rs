//! Simulates two replicas and a diskless tiebreaker that run the real agents. DRBD's quorum rules
//! are modelled as in its source (`calc_quorum`, drbd_state.c) and as observed on real nodes.

use super::*;

const CONFIG: Config = Config {
    grace: Duration::from_secs(1),
    turn: Duration::from_secs(2),
    pause: Duration::from_secs(2),
    stop: Duration::from_secs(6),
};

/// In this simulation DRBD detects the loss of a node at once.
const DETECTION_TIME: Duration = Duration::ZERO;

/// The index of the node that has no replica and only votes.
const TIEBREAKER: usize = 2;

#[derive(Clone)]
struct Node {
    up: bool,
    primary: bool,
    /// Part of the service is running or mounted on this node.
    has_service: bool,
    quorum: bool,
    outdated: bool,
    /// This node knows that the peer is outdated or has no quorum, and so does not count its vote.
    peer_has_no_vote: bool,
    /// The peer had no vote and has caught up, but this node has not learnt that yet.
    peer_catch_up_unreported: bool,
    /// DRBD shows the peer's replica as Outdated. It does not show whether the peer has quorum.
    shows_peer_outdated: bool,
    connection_count: u64,
    writes_on_disk: u32,
    quorum_lost_at: Option<u64>,
    agent: Agent,
    counted: Counted,
}

#[derive(Clone)]
struct Cluster {
    nodes: [Node; 3],
    /// Whether each link has failed, in the order: nodes 0 and 1, 0 and 2, 1 and 2.
    link_is_cut: [bool; 3],
    seconds: u64,
    acknowledged_writes: u32,
    suspends_io: bool,
    /// The agents ignore [`Counted`], and rely on DRBD's quorum alone.
    trusts_quorum_alone: bool,
}

impl Cluster {
    fn new(suspends_io: bool) -> Self {
        let node = Node {
            up: true,
            primary: false,
            has_service: false,
            quorum: true,
            outdated: false,
            peer_has_no_vote: false,
            peer_catch_up_unreported: false,
            shows_peer_outdated: false,
            connection_count: 0,
            writes_on_disk: 0,
            quorum_lost_at: None,
            agent: Agent::new(Duration::ZERO),
            counted: Counted::default(),
        };
        Cluster {
            nodes: [node.clone(), node.clone(), node],
            link_is_cut: [false; 3],
            seconds: 0,
            acknowledged_writes: 0,
            suspends_io,
            trusts_quorum_alone: false,
        }
    }

    fn linked(&self, a: usize, b: usize) -> bool {
        self.nodes[a].up && self.nodes[b].up && !self.link_is_cut[a + b - 1]
    }

    /// Whether `a` and `b` are connected, directly or through the third node.
    fn reaches(&self, a: usize, b: usize) -> bool {
        let third = 3 - a - b;
        self.linked(a, b) || (self.linked(a, third) && self.linked(third, b))
    }

    /// Events 0 to 2 cut or restore a link, 3 to 5 stop or start a node, and 6 and 7 isolate a
    /// replica.
    fn apply_event(&mut self, event: usize) {
        let apart = !self.linked(0, 1);
        if event < 3 {
            self.link_is_cut[event] = !self.link_is_cut[event];
        } else if event >= 6 {
            // A node is cut off from both others at once.
            self.link_is_cut[0] = true;
            self.link_is_cut[event - 5] = true;
        } else {
            let node = &mut self.nodes[event - 3];
            node.up = !node.up;
            (node.primary, node.has_service, node.quorum_lost_at) = (false, false, None);
            // A node that stops or starts forgets what it knew about its peers.
            (
                node.quorum,
                node.peer_has_no_vote,
                node.peer_catch_up_unreported,
            ) = (false, false, false);
            (node.shows_peer_outdated, node.counted) = (false, Counted::default());
            node.agent = Agent::new(Duration::from_secs(self.seconds));
        }
        let meet = u64::from(apart && self.linked(0, 1));
        self.nodes
            .iter_mut()
            .for_each(|node| node.connection_count += meet);
        self.apply_drbd_rules();
    }

    /// Applies what DRBD does by itself after a change: it resyncs, outdates and recomputes quorum.
    fn apply_drbd_rules(&mut self) {
        if self.linked(0, 1) {
            let newer = usize::from(self.nodes[1].writes_on_disk > self.nodes[0].writes_on_disk);
            let data = self.nodes[newer].writes_on_disk;
            for n in [0, 1] {
                let node = &mut self.nodes[n];
                // A Primary with older data cannot connect until it has stepped down.
                if node.primary && node.writes_on_disk < data {
                    return;
                }
                node.peer_catch_up_unreported |= node.peer_has_no_vote;
                node.shows_peer_outdated = false;
                (node.writes_on_disk, node.outdated, node.peer_has_no_vote) = (data, false, false);
            }
        } else if self.reaches(0, 1) {
            // The Primary outdates the other replica through the tiebreaker.
            for n in [0, 1] {
                if self.nodes[n].primary && self.nodes[n].quorum {
                    self.nodes[1 - n].outdated = true;
                    (
                        self.nodes[n].peer_has_no_vote,
                        self.nodes[n].shows_peer_outdated,
                    ) = (true, true);
                }
            }
        }
        for n in [0, 1] {
            let (together, voted) = (self.linked(0, 1), self.linked(n, TIEBREAKER));
            let within_reach = self.reaches(n, 1 - n);
            let node = &mut self.nodes[n];
            let had = std::mem::replace(&mut node.quorum, false);
            node.peer_has_no_vote |=
                !together && std::mem::take(&mut node.peer_catch_up_unreported);
            if !node.up {
                continue;
            }
            // The tiebreaker lets a node keep quorum, but never lets it regain quorum.
            node.quorum = together || (had && (voted || node.peer_has_no_vote));
            node.peer_has_no_vote |= node.quorum && !together && !within_reach;
        }
    }

    fn pass_one_second(&mut self, history: &dyn Fn() -> String) {
        self.seconds += 1;
        let now = Duration::from_secs(self.seconds);
        for n in [0, 1] {
            if !self.nodes[n].up {
                continue;
            }
            let served = self.linked(0, 1) && self.nodes[1 - n].primary;
            let other = &self.nodes[1 - n];
            let preferred = n == 1 && self.linked(0, 1) && !other.outdated;
            let connected = self.linked(0, 1);
            let node = &mut self.nodes[n];
            let pair = Pair {
                serves: node.primary && node.quorum,
                good: !node.outdated,
                connected,
                meetings: node.connection_count,
                behind: node.shows_peer_outdated,
                served,
                generation: 0,
            };
            node.counted.poll(now, DETECTION_TIME, &pair);
            let sure = self.trusts_quorum_alone || node.counted.sure_of().is_some();
            let seen = Observation {
                uncounted: !sure,
                primary: node.primary,
                quorum: node.quorum,
                fit: !node.outdated,
                waits: self.suspends_io,
                left: node.has_service,
                whole: node.has_service,
                served,
                preferred: u32::from(preferred),
            };
            let action = self.nodes[n].agent.poll(now, &CONFIG, &seen);
            match action {
                Action::Take => {
                    let granted = self.nodes[n].quorum
                        && !self.nodes[n].outdated
                        && !(self.reaches(0, 1) && self.nodes[1 - n].primary);
                    let node = &mut self.nodes[n];
                    (node.primary, node.has_service) = (granted || node.primary, granted);
                    if !granted {
                        node.agent.refused(now, &CONFIG);
                    }
                }
                Action::LetGo => {
                    (self.nodes[n].primary, self.nodes[n].has_service) = (false, false)
                }
                Action::Rest(_) => {}
            }
            self.apply_drbd_rules();
        }
        self.write_on_primary(history);
        for node in &mut self.nodes {
            node.peer_catch_up_unreported = false;
            let stranded = node.up && node.has_service && !node.quorum;
            node.quorum_lost_at = stranded.then(|| node.quorum_lost_at.unwrap_or(self.seconds));
            let since = node.quorum_lost_at.map_or(0, |at| self.seconds - at);
            assert!(since < CONFIG.stop.as_secs(), "{}: not let go", history());
            assert!(
                !stranded || now < node.agent.until(&CONFIG),
                "{}",
                history()
            );
        }
    }

    fn write_on_primary(&mut self, history: &dyn Fn() -> String) {
        let writes = |node: &Node| node.up && node.primary && node.quorum;
        let writing: Vec<_> = (0..2).filter(|n| writes(&self.nodes[*n])).collect();
        assert!(writing.len() < 2, "{}: two nodes write", history());
        let Some(n) = writing.first() else {
            return;
        };
        let before = self.nodes[*n].writes_on_disk;
        assert_eq!(
            before,
            self.acknowledged_writes,
            "{}: writes are lost",
            history()
        );
        self.acknowledged_writes += 1;
        self.nodes[*n].writes_on_disk += 1;
        if self.linked(0, 1) {
            self.nodes[1 - n].writes_on_disk += 1;
        }
    }

    fn serving_count(&self) -> usize {
        self.nodes.iter().filter(|n| n.primary && n.quorum).count()
    }

    /// Tries every sequence of up to `events` further events, and checks after each that the
    /// cluster recovers. Returns the number of histories.
    fn explore(&self, events: usize, so_far: &mut Vec<(usize, u64)>) -> usize {
        let mut healed = self.clone();
        let history = so_far.clone();
        let history = || format!("{history:?}, then all is well again");
        healed.link_is_cut = [false; 3];
        for n in 0..3 {
            if !healed.nodes[n].up {
                healed.apply_event(n + 3);
            }
        }
        healed.apply_drbd_rules();
        for _ in 0..12 {
            healed.pass_one_second(&history);
        }
        assert_eq!(healed.serving_count(), 1, "{}: nobody serves", history());
        let mut count = 1;
        if events == 0 {
            return count;
        }
        for (event, seconds) in (0..8).flat_map(|event| [0, 1, 8].map(|s| (event, s))) {
            so_far.push((event, seconds));
            let mut next = self.clone();
            next.apply_event(event);
            let history = || format!("{so_far:?}");
            for _ in 0..seconds {
                next.pass_one_second(&history);
            }
            count += next.explore(events - 1, so_far);
            so_far.pop();
        }
        count
    }
}

#[test]
fn no_sequence_of_three_faults_lets_two_nodes_write() {
    for suspends_io in [false, true] {
        let count = serving_cluster(suspends_io).explore(3, &mut Vec::new());
        assert_eq!(count, 1 + 24 + 24 * 24 + 24 * 24 * 24);
    }
}

#[test]
#[should_panic(expected = "two nodes write")]
fn trusting_drbd_quorum_alone_lets_two_nodes_write() {
    let mut cluster = serving_cluster(false);
    cluster.trusts_quorum_alone = true;
    cluster.explore(3, &mut Vec::new());
}

#[test]
fn standby_that_counts_as_a_voter_takes_over_from_a_lost_primary() {
    let mut cluster = serving_cluster(false);
    cluster.apply_event(6);
    (0..3).for_each(|_| cluster.pass_one_second(&String::new));
    assert!(cluster.nodes[1].primary && cluster.serving_count() == 1);
}

fn serving_cluster(suspends_io: bool) -> Cluster {
    let mut cluster = Cluster::new(suspends_io);
    for _ in 0..5 {
        cluster.pass_one_second(&|| "at the beginning".to_owned());
    }
    assert!(cluster.nodes[0].primary, "the preferred one");
    cluster
}

#[test]
fn agent_promotes_after_the_grace_period_and_steps_down_without_quorum() {
    let at = Duration::from_secs;
    let standby = Observation {
        quorum: true,
        fit: true,
        ..Observation::default()
    };
    let mut agent = Agent::new(at(0));
    let served = Observation {
        served: true,
        ..standby
    };
    assert_eq!(
        agent.poll(at(5), &CONFIG, &served),
        Action::Rest(WaitReason::Served)
    );
    assert_eq!(
        agent.poll(at(6), &CONFIG, &standby),
        Action::Rest(WaitReason::Grace)
    );
    assert_eq!(agent.poll(at(7), &CONFIG, &standby), Action::Take);
    agent.refused(at(7), &CONFIG);
    let refused = Action::Rest(WaitReason::Refused);
    assert_eq!(agent.poll(at(8), &CONFIG, &standby), refused);
    assert_eq!(agent.poll(at(9), &CONFIG, &standby), Action::Take);
    // A preferred node comes first.
    let second = Observation {
        preferred: 1,
        ..standby
    };
    let mut agent = Agent::new(at(0));
    assert_eq!(
        agent.poll(at(0), &CONFIG, &second),
        Action::Rest(WaitReason::Grace)
    );
    assert_eq!(
        agent.poll(at(2), &CONFIG, &second),
        Action::Rest(WaitReason::Grace)
    );
    assert_eq!(agent.poll(at(3), &CONFIG, &second), Action::Take);
    // The preferred node also comes first when both nodes have been waiting for quorum.
    let lacks = Observation {
        quorum: false,
        ..second
    };
    let mut agent = Agent::new(at(0));
    let waits = Action::Rest(WaitReason::NoQuorum);
    assert_eq!(agent.poll(at(0), &CONFIG, &lacks), waits);
    assert_eq!(
        agent.poll(at(9), &CONFIG, &second),
        Action::Rest(WaitReason::Grace)
    );

    let serves = Observation {
        primary: true,
        left: true,
        whole: true,
        ..standby
    };
    let mut agent = Agent::new(at(0));
    assert_eq!(
        agent.poll(at(9), &CONFIG, &serves),
        Action::Rest(WaitReason::Serves)
    );
    assert_eq!(agent.until(&CONFIG), at(15));
    let lost = Observation {
        quorum: false,
        ..serves
    };
    assert_eq!(agent.poll(at(10), &CONFIG, &lost), Action::LetGo);
    assert_eq!(agent.until(&CONFIG), at(15), "the watchdog does not wait");
    // A Primary with suspended I/O waits for quorum, but only for half of the stop timeout.
    let frozen = Observation {
        waits: true,
        ..lost
    };
    let mut agent = Agent::new(at(0));
    let waits = Action::Rest(WaitReason::WritesWait);
    assert_eq!(agent.poll(at(10), &CONFIG, &frozen), waits);
    assert_eq!(agent.poll(at(12), &CONFIG, &frozen), waits);
    assert_eq!(agent.poll(at(13), &CONFIG, &frozen), Action::LetGo);
    let demoted = Observation {
        primary: false,
        ..frozen
    };
    assert_eq!(agent.poll(at(14), &CONFIG, &demoted), Action::LetGo);
}

#[test]
fn refused_promotion_is_retried_with_backoff_from_50_ms_to_2_s() {
    let config = Config {
        grace: Duration::ZERO,
        ..CONFIG
    };
    let standby = Observation {
        quorum: true,
        fit: true,
        ..Observation::default()
    };
    let mut now = Duration::ZERO;
    let mut agent = Agent::new(now);
    for delay in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
        assert_eq!(agent.poll(now, &config, &standby), Action::Take);
        agent.promotion_refused(now, &config);
        let retry = now + Duration::from_millis(delay);
        assert_eq!(agent.next_poll(now, &config, &standby), Some(retry));
        now = retry;
    }
}
