//! Two nodes with a copy and one that only votes, with DRBD's rules for a quorum as read in its source (`calc_quorum`,
//! drbd_state.c) and seen on real nodes. The agents in them are the real ones.

use super::*;

const SETUP: Config = Config {
    grace: Duration::from_secs(1),
    turn: Duration::from_secs(2),
    pause: Duration::from_secs(2),
    stop: Duration::from_secs(6),
};

/// The loss of a node is noticed at once here.
const NOTICES: Duration = Duration::ZERO;

/// Only votes.
const VOTE: usize = 2;

#[derive(Clone)]
struct Node {
    up: bool,
    primary: bool,
    /// Something of the service is here.
    left: bool,
    quorum: bool,
    outdated: bool,
    /// The peer is known to be outdated, or to have no quorum: it has no vote.
    other_is_out: bool,
    /// It was, and this node has not heard yet that the other one has caught up.
    unheard: bool,
    /// DRBD shows the other copy as Outdated. It does not show that one has no quorum.
    shows_behind: bool,
    meetings: u64,
    data: u32,
    lost_at: Option<u64>,
    agent: Agent,
    counted: Counted,
}

#[derive(Clone)]
struct Cluster {
    nodes: [Node; 3],
    /// Between the nodes: 0 and 1, 0 and 2, 1 and 2.
    cut: [bool; 3],
    seconds: u64,
    acknowledged: u32,
    waits: bool,
    /// The agents go by DRBD's quorum alone.
    trusting: bool,
}

impl Cluster {
    fn new(waits: bool) -> Self {
        let node = Node {
            up: true,
            primary: false,
            left: false,
            quorum: true,
            outdated: false,
            other_is_out: false,
            unheard: false,
            shows_behind: false,
            meetings: 0,
            data: 0,
            lost_at: None,
            agent: Agent::new(Duration::ZERO),
            counted: Counted::default(),
        };
        Cluster {
            nodes: [node.clone(), node.clone(), node],
            cut: [false; 3],
            seconds: 0,
            acknowledged: 0,
            waits,
            trusting: false,
        }
    }

    fn linked(&self, a: usize, b: usize) -> bool {
        self.nodes[a].up && self.nodes[b].up && !self.cut[a + b - 1]
    }

    /// Connected, if only through the third node.
    fn reaches(&self, a: usize, b: usize) -> bool {
        let third = 3 - a - b;
        self.linked(a, b) || (self.linked(a, third) && self.linked(third, b))
    }

    fn change(&mut self, event: usize) {
        let apart = !self.linked(0, 1);
        if event < 3 {
            self.cut[event] = !self.cut[event];
        } else if event >= 6 {
            // A node is cut off from both others at once.
            self.cut[0] = true;
            self.cut[event - 5] = true;
        } else {
            let node = &mut self.nodes[event - 3];
            node.up = !node.up;
            (node.primary, node.left, node.lost_at) = (false, false, None);
            // What it knew of the others is gone.
            (node.quorum, node.other_is_out, node.unheard) = (false, false, false);
            (node.shows_behind, node.counted) = (false, Counted::default());
            node.agent = Agent::new(Duration::from_secs(self.seconds));
        }
        let meet = u64::from(apart && self.linked(0, 1));
        self.nodes.iter_mut().for_each(|node| node.meetings += meet);
        self.kernels();
    }

    /// What DRBD does by itself after a change.
    fn kernels(&mut self) {
        if self.linked(0, 1) {
            let newer = usize::from(self.nodes[1].data > self.nodes[0].data);
            let data = self.nodes[newer].data;
            for n in [0, 1] {
                let node = &mut self.nodes[n];
                // A Primary whose data is older cannot connect: it first has to let go.
                if node.primary && node.data < data {
                    return;
                }
                node.unheard |= node.other_is_out;
                node.shows_behind = false;
                (node.data, node.outdated, node.other_is_out) = (data, false, false);
            }
        } else if self.reaches(0, 1) {
            // The Primary outdates the other one through the third node.
            for n in [0, 1] {
                if self.nodes[n].primary && self.nodes[n].quorum {
                    self.nodes[1 - n].outdated = true;
                    (self.nodes[n].other_is_out, self.nodes[n].shows_behind) = (true, true);
                }
            }
        }
        for n in [0, 1] {
            let (together, voted) = (self.linked(0, 1), self.linked(n, VOTE));
            let within_reach = self.reaches(n, 1 - n);
            let node = &mut self.nodes[n];
            let had = std::mem::replace(&mut node.quorum, false);
            node.other_is_out |= !together && std::mem::take(&mut node.unheard);
            if !node.up {
                continue;
            }
            // The tie-breaker keeps a quorum, and never gives one.
            node.quorum = together || (had && (voted || node.other_is_out));
            node.other_is_out |= node.quorum && !together && !within_reach;
        }
    }

    fn pass(&mut self, history: &dyn Fn() -> String) {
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
                meetings: node.meetings,
                behind: node.shows_behind,
                served,
                generation: 0,
            };
            node.counted.poll(now, NOTICES, &pair);
            let sure = self.trusting || node.counted.sure_of().is_some();
            let seen = Observation {
                uncounted: !sure,
                primary: node.primary,
                quorum: node.quorum,
                fit: !node.outdated,
                waits: self.waits,
                left: node.left,
                whole: node.left,
                served,
                preferred: u32::from(preferred),
            };
            let turn = self.nodes[n].agent.poll(now, &SETUP, &seen);
            match turn {
                Action::Take => {
                    let granted = self.nodes[n].quorum
                        && !self.nodes[n].outdated
                        && !(self.reaches(0, 1) && self.nodes[1 - n].primary);
                    let node = &mut self.nodes[n];
                    (node.primary, node.left) = (granted || node.primary, granted);
                    if !granted {
                        node.agent.refused(now, &SETUP);
                    }
                }
                Action::LetGo => (self.nodes[n].primary, self.nodes[n].left) = (false, false),
                Action::Rest(_) => {}
            }
            self.kernels();
        }
        self.write(history);
        for node in &mut self.nodes {
            node.unheard = false;
            let stranded = node.up && node.left && !node.quorum;
            node.lost_at = stranded.then(|| node.lost_at.unwrap_or(self.seconds));
            let since = node.lost_at.map_or(0, |at| self.seconds - at);
            assert!(since < SETUP.stop.as_secs(), "{}: not let go", history());
            assert!(!stranded || now < node.agent.until(&SETUP), "{}", history());
        }
    }

    fn write(&mut self, history: &dyn Fn() -> String) {
        let writes = |node: &Node| node.up && node.primary && node.quorum;
        let writing: Vec<_> = (0..2).filter(|n| writes(&self.nodes[*n])).collect();
        assert!(writing.len() < 2, "{}: two nodes write", history());
        let Some(n) = writing.first() else {
            return;
        };
        let before = self.nodes[*n].data;
        assert_eq!(before, self.acknowledged, "{}: writes are lost", history());
        self.acknowledged += 1;
        self.nodes[*n].data += 1;
        if self.linked(0, 1) {
            self.nodes[1 - n].data += 1;
        }
    }

    fn serving(&self) -> usize {
        self.nodes.iter().filter(|n| n.primary && n.quorum).count()
    }

    /// Everything that can happen next, in every order.
    fn explore(&self, events: usize, so_far: &mut Vec<(usize, u64)>) -> usize {
        let mut all = self.clone();
        let history = so_far.clone();
        let history = || format!("{history:?}, then all is well again");
        all.cut = [false; 3];
        for n in 0..3 {
            if !all.nodes[n].up {
                all.change(n + 3);
            }
        }
        all.kernels();
        for _ in 0..12 {
            all.pass(&history);
        }
        assert_eq!(all.serving(), 1, "{}: nobody serves", history());
        let mut count = 1;
        if events == 0 {
            return count;
        }
        for (event, seconds) in (0..8).flat_map(|event| [0, 1, 8].map(|s| (event, s))) {
            so_far.push((event, seconds));
            let mut next = self.clone();
            next.change(event);
            let history = || format!("{so_far:?}");
            for _ in 0..seconds {
                next.pass(&history);
            }
            count += next.explore(events - 1, so_far);
            so_far.pop();
        }
        count
    }
}

#[test]
fn one_node_serves_whatever_happens() {
    for waits in [false, true] {
        let count = serving(waits).explore(3, &mut Vec::new());
        assert_eq!(count, 1 + 24 + 24 * 24 + 24 * 24 * 24);
    }
}

#[test]
#[should_panic(expected = "two nodes write")]
fn the_quorum_alone_is_not_enough() {
    let mut cluster = serving(false);
    cluster.trusting = true;
    cluster.explore(3, &mut Vec::new());
}

#[test]
fn a_standby_that_is_counted_takes_over() {
    let mut cluster = serving(false);
    cluster.change(6);
    (0..3).for_each(|_| cluster.pass(&String::new));
    assert!(cluster.nodes[1].primary && cluster.serving() == 1);
}

fn serving(waits: bool) -> Cluster {
    let mut cluster = Cluster::new(waits);
    for _ in 0..5 {
        cluster.pass(&|| "at the beginning".to_owned());
    }
    assert!(cluster.nodes[0].primary, "the preferred one");
    cluster
}

#[test]
fn when_to_try_and_when_to_let_go() {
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
        agent.poll(at(5), &SETUP, &served),
        Action::Rest(WaitReason::Served)
    );
    assert_eq!(
        agent.poll(at(6), &SETUP, &standby),
        Action::Rest(WaitReason::Grace)
    );
    assert_eq!(agent.poll(at(7), &SETUP, &standby), Action::Take);
    agent.refused(at(7), &SETUP);
    let refused = Action::Rest(WaitReason::Refused);
    assert_eq!(agent.poll(at(8), &SETUP, &standby), refused);
    assert_eq!(agent.poll(at(9), &SETUP, &standby), Action::Take);
    // A preferred node comes first.
    let second = Observation {
        preferred: 1,
        ..standby
    };
    let mut agent = Agent::new(at(0));
    assert_eq!(
        agent.poll(at(0), &SETUP, &second),
        Action::Rest(WaitReason::Grace)
    );
    assert_eq!(
        agent.poll(at(2), &SETUP, &second),
        Action::Rest(WaitReason::Grace)
    );
    assert_eq!(agent.poll(at(3), &SETUP, &second), Action::Take);
    // Also when both have waited for a quorum until now.
    let lacks = Observation {
        quorum: false,
        ..second
    };
    let mut agent = Agent::new(at(0));
    let waits = Action::Rest(WaitReason::NoQuorum);
    assert_eq!(agent.poll(at(0), &SETUP, &lacks), waits);
    assert_eq!(
        agent.poll(at(9), &SETUP, &second),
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
        agent.poll(at(9), &SETUP, &serves),
        Action::Rest(WaitReason::Serves)
    );
    assert_eq!(agent.until(&SETUP), at(15));
    let lost = Observation {
        quorum: false,
        ..serves
    };
    assert_eq!(agent.poll(at(10), &SETUP, &lost), Action::LetGo);
    assert_eq!(agent.until(&SETUP), at(15), "the watchdog does not wait");
    // Frozen writes may go on, but not for ever.
    let frozen = Observation {
        waits: true,
        ..lost
    };
    let mut agent = Agent::new(at(0));
    let waits = Action::Rest(WaitReason::WritesWait);
    assert_eq!(agent.poll(at(10), &SETUP, &frozen), waits);
    assert_eq!(agent.poll(at(12), &SETUP, &frozen), waits);
    assert_eq!(agent.poll(at(13), &SETUP, &frozen), Action::LetGo);
    let demoted = Observation {
        primary: false,
        ..frozen
    };
    assert_eq!(agent.poll(at(14), &SETUP, &demoted), Action::LetGo);
}

#[test]
fn a_refused_promotion_is_retried_soon_at_first() {
    let config = Config {
        grace: Duration::ZERO,
        ..SETUP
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
