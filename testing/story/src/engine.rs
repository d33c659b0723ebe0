//! What can decide which node serves while things fail, and what a story needs of it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use testkit::Link;

use crate::play::retry;
use crate::story::{CLIENT, PAIR, Story};
use crate::{automatic, pacemaker, pacemaker_stock, quorum, reactor};

/// How often somebody looks whether everything runs, while the service is waited for.
const REPAIRS: Duration = Duration::from_secs(10);

/// What decides which node serves. Each function here has a part for each engine; nothing else in the story knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    /// `failover-agent`, and a member of etcd on both nodes and the client's.
    Etcd,
    /// `failover-agent` and the quorum of DRBD 9, in which the client's node votes. LAB_KERNEL and LAB_MODULES must name
    /// such a kernel.
    Quorum,
    /// Pacemaker with Corosync on both nodes, and a third vote from the client's.
    Pacemaker,
    /// For comparison: the same, but with the agents that others use for DRBD, file systems and containers.
    PacemakerUsual,
    /// For comparison: drbd-reactor and the quorum of DRBD 9. RIVAL_REACTOR must name that program.
    Reactor,
}

/// How soon a node is missed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Timeouts {
    /// Late enough for a machine that is busy with other work.
    #[default]
    Patient,
    /// DRBD asks every second. Corosync has its own token of 3 s, and no third vote, which it would wait for.
    Short,
    /// The same with a token of 1 s.
    Tuned,
    /// `timing = "balanced"`, and the defaults of etcd and Corosync.
    Manual,
    /// The same with a heartbeat.
    Heartbeat,
    /// What `failover enable automatic --witness` sets up: the same; with etcd, also a client lease, and its leader on the third node.
    Default,
    /// What it sets up with `--timing fast`.
    Fast,
    /// The shortest heartbeat timeout that is accepted, to provoke false alarms.
    Hasty,
}

impl Timeouts {
    /// The name, as an option has it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Timeouts::Patient => "patient",
            Timeouts::Short => "short",
            Timeouts::Tuned => "tuned",
            Timeouts::Fast => "fast",
            Timeouts::Manual => "manual",
            Timeouts::Heartbeat => "heartbeat",
            Timeouts::Default => "default",
            Timeouts::Hasty => "hasty",
        }
    }

    /// Keys of `[resource.automatic]`.
    fn keys(self) -> &'static str {
        match self {
            Timeouts::Fast => "timing = \"fast\"\nheartbeat = { port = 7700, timeout = \"300ms\" }",
            Timeouts::Manual => "timing = \"balanced\"",
            Timeouts::Heartbeat | Timeouts::Default => {
                "timing = \"balanced\"\nheartbeat = { port = 7700, timeout = \"750ms\" }"
            }
            Timeouts::Hasty => {
                "timing = \"balanced\"\nheartbeat = { port = 7700, interval = \"10ms\", timeout = \"30ms\" }"
            }
            _ => "lease = \"16s\"",
        }
    }

    /// DRBD notices a loss within twice `ping-int` seconds and `ping-timeout` tenths.
    pub(crate) fn drbd(self, engine: Engine) -> &'static str {
        match self {
            Timeouts::Default if engine == Engine::Etcd => "ping-int 1;",
            Timeouts::Patient => "ping-int 3; ping-timeout 15; connect-int 3;",
            Timeouts::Manual | Timeouts::Heartbeat | Timeouts::Default | Timeouts::Hasty => "",
            Timeouts::Short | Timeouts::Tuned | Timeouts::Fast => {
                "ping-int 1; ping-timeout 5; connect-int 3;"
            }
        }
    }

    pub(crate) fn etcd(self) -> &'static str {
        match self {
            Timeouts::Patient => "--heartbeat-interval=500 --election-timeout=3000",
            Timeouts::Fast
            | Timeouts::Manual
            | Timeouts::Heartbeat
            | Timeouts::Default
            | Timeouts::Hasty => "",
            Timeouts::Short | Timeouts::Tuned => "--heartbeat-interval=200 --election-timeout=1000",
        }
    }

    /// Corosync's, in milliseconds.
    pub(crate) fn token(self) -> u32 {
        match self {
            Timeouts::Patient => 6000,
            Timeouts::Short
            | Timeouts::Manual
            | Timeouts::Heartbeat
            | Timeouts::Default
            | Timeouts::Hasty => 3000,
            Timeouts::Tuned | Timeouts::Fast => 1000,
        }
    }
}

impl Engine {
    /// The name, as an option has it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Engine::Etcd => "etcd",
            Engine::Quorum => "quorum",
            Engine::Pacemaker => "pacemaker",
            Engine::PacemakerUsual => "pacemaker-usual",
            Engine::Reactor => "reactor",
        }
    }

    /// Whether Pacemaker decides.
    pub(crate) fn is_pacemaker(self) -> bool {
        matches!(self, Engine::Pacemaker | Engine::PacemakerUsual)
    }

    /// Whether it uses the programs that the project replaces.
    pub(crate) fn needs_replaced(self) -> bool {
        matches!(self, Engine::PacemakerUsual | Engine::Reactor)
    }

    /// The packages that the nodes need for it.
    pub(crate) fn packages(self) -> &'static [&'static str] {
        match self {
            Engine::Etcd => &["etcd-server"],
            Engine::Quorum | Engine::Reactor => &[],
            Engine::Pacemaker => &pacemaker::PACKAGES,
            Engine::PacemakerUsual => &pacemaker_stock::PACKAGES,
        }
    }

    /// The part of the placement that names it.
    pub(crate) fn placement(self, placement: &str, timeouts: Timeouts) -> String {
        let keys = timeouts.keys();
        match self {
            Engine::Etcd => format!(
                "{placement}{}{keys}\n{}",
                include_str!("../stage/placement-automatic.toml"),
                match timeouts {
                    Timeouts::Default => "witness_leads = true\nclient_lease = \"7s\"\n",
                    Timeouts::Fast => "witness_leads = true\nclient_lease = \"3s\"\n",
                    _ => "",
                }
            ),
            Engine::Quorum | Engine::Reactor => format!(
                "{placement}{}{keys}\n",
                include_str!("../stage/placement-quorum.toml")
            ),
            Engine::Pacemaker | Engine::PacemakerUsual => pacemaker::placement(placement),
        }
    }

    /// The named faults of its programs.
    pub(crate) fn process_faults(self) -> Vec<String> {
        use automatic::{AGENT, ETCD};
        use pacemaker::{CONTROLLER, COROSYNC, PACEMAKER, VOTE};
        let agent = [("killed", AGENT), ("stopped", AGENT)];
        let etcd = [("killed", ETCD), ("stopped", ETCD)];
        let (on_hosts, on_client) = match self {
            Engine::Etcd => ([agent, etcd].concat(), etcd.to_vec()),
            Engine::Quorum | Engine::Reactor => (agent.to_vec(), Vec::new()),
            Engine::Pacemaker | Engine::PacemakerUsual => (
                vec![
                    ("killed", COROSYNC),
                    ("stopped", COROSYNC),
                    ("killed", PACEMAKER),
                    ("killed", CONTROLLER),
                ],
                vec![("stopped", VOTE)],
            ),
        };
        let places = [
            (PAIR[0], &on_hosts),
            (PAIR[1], &on_hosts),
            (CLIENT, &on_client),
        ];
        let faults = places.into_iter().flat_map(|(node, faults)| {
            faults
                .iter()
                .map(move |(name, program)| format!("{name} {node} {program}"))
        });
        faults.collect()
    }

    /// The links that it, DRBD and the clients use.
    pub(crate) fn links(self) -> Vec<Link> {
        let link = |wire, ends| Link { wire, ends };
        let to_client = |wire| PAIR.map(|node| link(wire, [node, CLIENT]));
        let mut links = vec![link("repl", PAIR)];
        links.extend(to_client("clients"));
        match self {
            Engine::Quorum => links.extend(to_client("repl")),
            _ => links.push(link("clients", PAIR)),
        }
        links
    }

    /// Commands that tell more about a node when the story fails.
    pub(crate) fn tells(self) -> &'static [&'static str] {
        match self {
            Engine::Etcd | Engine::Quorum => &[],
            Engine::Reactor => &["tail -n 40 /run/reactor.log"],
            Engine::Pacemaker | Engine::PacemakerUsual => &[
                "crm_mon -1 -r -A -f",
                "cibadmin --query --scope constraints",
                "grep -E 'Result of|exit-reason|Actions:|error|Requesting fencing' /run/pacemaker.log | grep -v cib_perform_op | tail -n 80",
            ],
        }
    }

    /// Starts what decides from then on, which must leave the service where it is. Returns that node.
    pub(crate) fn begin(self, story: &mut Story, resource: &'static str) -> Result<&'static str> {
        let first = story.owner(resource)?;
        match self {
            Engine::Etcd => story
                .stage
                .act("start three etcd members and failover-agent"),
            Engine::Quorum => story.stage.act("start failover-agent with DRBD quorum"),
            Engine::Pacemaker => pacemaker::begin(story, first)?,
            Engine::PacemakerUsual => pacemaker_stock::begin(story, resource, first)?,
            Engine::Reactor => reactor::begin(story, resource)?,
        }
        let serves = self.served(story, resource, true)?;
        ensure!(serves == first, "{serves} serves instead of {first}");
        Ok(first)
    }

    /// Boots every node that is off, and starts what should run and does not.
    fn repair(self, story: &mut Story) -> Result<()> {
        match self {
            Engine::Etcd => automatic::repair(story),
            Engine::Quorum => quorum::repair(story),
            Engine::Pacemaker => pacemaker::repair(story),
            Engine::PacemakerUsual => pacemaker_stock::repair(story),
            Engine::Reactor => reactor::repair(story),
        }
    }

    /// The node that serves, or why none is seen to; `whole`: and the other one has all data and could take over.
    pub(crate) fn serving(
        self,
        story: &Story,
        resource: &str,
        whole: bool,
    ) -> Result<&'static str> {
        match self {
            Engine::Etcd => automatic::serving(story, resource, whole),
            Engine::Quorum => quorum::serving(story, resource, whole),
            Engine::Pacemaker | Engine::PacemakerUsual => pacemaker::serving(story, whole),
            Engine::Reactor => reactor::serving(story, resource, whole),
        }
    }

    /// Starts everything that is off, and waits until clients get answers again; `whole`: and the other node could take over.
    /// Returns the node that serves.
    pub(crate) fn served(
        self,
        story: &mut Story,
        resource: &'static str,
        whole: bool,
    ) -> Result<&'static str> {
        let mut repaired: Option<Instant> = None;
        let node = retry(|| {
            // A node that has just booted may be switched off once more, by a takeover that began before.
            if repaired.is_none_or(|at| at.elapsed() > REPAIRS) {
                self.repair(story)?;
                repaired = Some(Instant::now());
            }
            let answers = story.answering(resource)?;
            let serves = self.serving(story, resource, whole)?;
            ensure!(answers == serves, "{answers} answers, and {serves} serves");
            story.note_owner(resource, serves)?;
            Ok(serves)
        })?;
        detail!("lab    * {node} is active");
        Ok(node)
    }

    /// Moves the service from the node that serves, as planned.
    pub(crate) fn switch(
        self,
        story: &mut Story,
        resource: &str,
        from: &str,
        to: &str,
    ) -> Result<()> {
        match self {
            Engine::Etcd | Engine::Quorum => {
                let switch = ["switch", resource, "--to", to];
                story.stage.failover_until_accepted(from, &switch)
            }
            Engine::Pacemaker => pacemaker::switch(story, &format!("{resource}-clone"), from, to),
            Engine::PacemakerUsual => pacemaker::switch(story, pacemaker_stock::CLONE, from, to),
            Engine::Reactor => bail!("drbd-reactor moves a service only under systemd"),
        }
    }
}
