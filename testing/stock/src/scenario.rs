//! The phases of the scenario. Each begins and ends with a healthy cluster.

mod container_life;
mod debian_upgrade;
mod docker;
mod new_cluster;
mod production;
mod watchdog;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use tools::exit;
use tools::workload::verdict::Verdict;

use crate::client::Client;
use crate::host::Packages;
use crate::node::{Machine, Node};
use crate::operator::Operator;
use crate::rack::{DATABASE, Rack};
use crate::{Options, elapsed, log};

const PLACEMENT: &str = "/etc/ha-failover/placement.toml";
/// Written by the drop-in for mariadb.service in `container/`.
const CLEAN_STOP: &str = "/srv/store1/containers/db/rootfs/var/log/clean-stop";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Phase {
    Switchover,
    RebootStandby,
    RebootActive,
    PowerLoss,
    DebianUpgrade,
    AgentSwitchover,
    AgentRebootStandby,
    AgentRebootActive,
    AgentPowerLoss,
    RebootAll,
    Blackout,
    WatchdogI6300esb,
    WatchdogIpmi,
    Docker,
    ContainerLife,
    ReplaceNode,
    Return,
}

impl Phase {
    pub(crate) fn is_default(self) -> bool {
        self != Self::DebianUpgrade && !(Self::RebootAll..=Self::ReplaceNode).contains(&self)
    }

    fn needs_agent(self) -> bool {
        (Self::DebianUpgrade..=Self::Docker).contains(&self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sabotage {
    /// MariaDB acknowledges commits without writing its log.
    NoFsync,
}

/// `fence_ipmilan` can take a minute on a busy emulated node.
const SLOW_FENCE_DEVICE: &str = "fence-device-unusable";

pub(crate) struct Scenario<'a> {
    operator: Operator<'a>,
    packages: &'a Packages,
    options: &'a Options,
    client: Client,
    /// Where the database must be running.
    active: Node,
    agent_runs: bool,
    is_monitored: bool,
    /// How often MariaDB was found running on the standby.
    dual_owner: u64,
    timings: Vec<Timing>,
}

impl<'a> Scenario<'a> {
    pub(crate) fn new(rack: &'a Rack<'a>, packages: &'a Packages, options: &'a Options) -> Self {
        Self {
            operator: Operator {
                rack,
                pause: options.pause,
            },
            packages,
            options,
            client: Client::start(rack.database),
            active: Node::One,
            agent_runs: false,
            is_monitored: false,
            dual_owner: 0,
            timings: Vec::new(),
        }
    }

    pub(crate) fn run(mut self) -> Result<Outcome> {
        if self.options.adopts() {
            self.timed("set-up", |s| s.set_up())?;
            self.timed("adopt", |s| s.without_restart(Self::adopt))?;
        } else {
            self.timed("create", Self::create)?;
            self.timed("enable-fencing", |s| {
                s.without_restart(Self::enable_fencing)
            })?;
            self.timed("enable-automatic", |s| {
                s.without_restart(Self::enable_automatic)
            })?;
            self.timed("enable-monitoring", |s| {
                s.without_restart(Self::enable_monitoring)
            })?;
            self.timed("enable-backups", |s| {
                s.without_restart(Self::enable_backups)
            })?;
            self.timed("checklist", Self::checklist)?;
            self.timed("drill", Self::drill)?;
        }
        for phase in self.options.phases() {
            if phase.needs_agent() && !self.agent_runs {
                self.timed("install-agent", |s| s.without_restart(Self::install_agent))?;
            }
            let name = phase.to_possible_value().expect("no phase is hidden");
            self.timed(name.get_name(), |s| match phase {
                Phase::Switchover | Phase::AgentSwitchover => s.switch_over(),
                Phase::RebootStandby | Phase::AgentRebootStandby => {
                    s.without_restart(Self::reboot_standby)
                }
                Phase::RebootActive | Phase::AgentRebootActive => s.reboot_active(),
                Phase::PowerLoss | Phase::AgentPowerLoss => s.lose_power(),
                Phase::DebianUpgrade => s.upgrade_debian(),
                Phase::RebootAll => s.reboot_all(),
                Phase::Blackout => s.black_out(),
                Phase::WatchdogI6300esb => s.hang_agent("i6300ESB"),
                Phase::WatchdogIpmi => s.use_ipmi_watchdog().and_then(|()| s.hang_agent("IPMI")),
                Phase::Docker => s.docker(),
                Phase::ContainerLife => s.without_restart(Self::container_life),
                Phase::ReplaceNode => s.replace_node(),
                // The rows are then read from the replica that was resynced last.
                Phase::Return => s.switch_over(),
            })?;
        }
        let mut verdict = self.client.judge()?;
        verdict.dual_owner += self.dual_owner;
        Ok(Outcome {
            verdict,
            timings: self.timings,
        })
    }

    /// The cluster that a new user has: run by drbdadm, mount and lxc-start.
    fn set_up(&self) -> Result<()> {
        let op = &self.operator;
        self.boot(&Node::BOTH.map(Machine::Node))?;
        op.both("drbdadm create-md --force r0 && drbdadm up r0 && drbdadm wait-connect r0")?;
        // Both disks are copies of one image, so the initial sync can be skipped.
        op.run(Node::One, "drbdadm new-current-uuid --clear-bitmap r0/0")?;
        op.run(Node::One, "drbdadm primary r0")?;
        op.run(Node::One, "mount -o noatime /dev/drbd0 /srv/store1")?;
        op.run(Node::One, "lxc-start -n db")?;
        self.add_repository(&Node::BOTH)?;
        self.await_commits()?;
        op.run(Node::One, "ssh node2 ssh node1 true")
    }

    /// docs/getting-started/install.md. Debian's archive is out of reach, so apt reads only this repository.
    fn add_repository(&self, nodes: &[Node]) -> Result<()> {
        let op = &self.operator;
        for &node in nodes {
            op.rack.vm(node).upload(&self.packages.0)?;
        }
        let machines = Vec::from_iter(nodes.iter().copied().map(Machine::Node));
        let command = "echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list.d/ha-failover.list && \
                       apt update -o Dir::Etc::SourceList=/dev/null";
        op.each(&machines, command, &[0])
    }

    /// README.md and docs/getting-started/adopt.md.
    fn adopt(&mut self) -> Result<()> {
        let op = &self.operator;
        op.both("apt install -y --no-install-recommends ha-failover")?;
        op.run(Node::One, "failover init")?;
        // What `init` asks to fill in. Its file ends in the table of the container.
        self.extend_placement(&format!(
            r#"ready.tcp = "{DATABASE}"
start_deadline = "5m"
stop_deadline = "3m"
[resource.fence]
method = "command"
status = ["/usr/local/sbin/power", "status", "{{node}}"]
off = ["/usr/local/sbin/power", "off", "{{node}}"]"#
        ))?;
        op.run(Node::One, "doctor")?;
        op.run(Node::One, "failover adopt r0")?;
        op.run(Node::Two, "failover adopt r0")?;
        op.both("systemctl enable --now ha-failover-boot.service")?;
        op.both(
            r#"cat >>/etc/drbd.d/global_common.conf <<END
common {
    disk { fencing resource-and-stonith; }
    handlers { fence-peer "/usr/lib/ha-failover/drbd-helper fence-peer"; }
}
END"#,
        )?;
        op.run(Node::One, "failover reload r0")?;
        op.run(Node::Two, "failover reload r0")?;
        self.await_health()
    }

    fn install_agent(&mut self) -> Result<()> {
        self.boot(&[Machine::Witness])?;
        self.operator.both("apt install -y ha-failover-agent")?;
        self.enable_automatic()
    }

    fn switch_over(&mut self) -> Result<()> {
        self.with_clean_stop(|s| {
            let causes = [SLOW_FENCE_DEVICE, "mount-held"];
            s.operator.insist(s.active, "failover switch r0", &causes)?;
            s.active = s.active.peer();
            s.await_health()
        })
    }

    fn reboot_standby(&mut self) -> Result<()> {
        self.shut_down(&[self.active.peer().into()])?;
        self.await_commits()?;
        self.boot(&[self.active.peer().into()])?;
        self.await_health()
    }

    /// The agent moves the service first; without the agent it returns with its node.
    fn reboot_active(&mut self) -> Result<()> {
        self.with_clean_stop(|s| {
            let node = s.active;
            s.shut_down(&[node.into()])?;
            if s.agent_runs {
                s.active = node.peer();
                s.await_commits()?;
            }
            s.boot(&[node.into()])?;
            s.await_health()
        })
    }

    fn lose_power(&mut self) -> Result<()> {
        let lost = self.fail_over()?;
        self.boot(&[lost.into()])?;
        self.await_health()
    }

    /// Cuts the active node's power, and returns that node once the other commits rows.
    fn fail_over(&mut self) -> Result<Node> {
        self.sabotage()?;
        let (op, lost) = (&self.operator, self.active);
        let news = format!("r0 has failed over from {lost} to {}", lost.peer());
        let known = op.rack.inbox.count(&news);
        log(format!("{lost} loses power"));
        op.rack.vm(lost).expect_off();
        op.rack.vm(lost).outlet.cut();
        self.active = lost.peer();
        if !self.agent_runs {
            op.run(self.active, "failover takeover r0")?;
        }
        self.await_commits()?;
        op.expect(self.active, "failover status", &[exit::DEGRADED])?;
        if self.is_monitored {
            op.wait("the notification", || {
                ensure!(op.rack.inbox.count(&news) > known, "none says `{news}`");
                Ok(())
            })?;
        }
        Ok(lost)
    }

    fn sabotage(&self) -> Result<()> {
        if self.options.sabotage != Some(Sabotage::NoFsync) {
            return Ok(());
        }
        let settings = "innodb_flush_log_at_trx_commit = 0, innodb_flush_log_at_timeout = 2700";
        let command = format!("lxc-attach -n db -- mariadb --skip-ssl -e 'set global {settings}'");
        self.operator.run(self.active, &command)?;
        self.await_commits()
    }

    fn extend_placement(&self, lines: &str) -> Result<()> {
        let op = &self.operator;
        op.run(Node::One, &format!("cat >>{PLACEMENT} <<END\n{lines}\nEND"))?;
        op.run(
            Node::One,
            &format!("scp {PLACEMENT} node2:/etc/ha-failover/"),
        )
    }

    /// The first half of a reboot: the machines stay off at their reset.
    fn shut_down(&self, machines: &[Machine]) -> Result<()> {
        const CONNECTION_CLOSED: u8 = 255;
        let op = &self.operator;
        machines.iter().for_each(|it| op.rack.vm(*it).expect_off());
        op.each(machines, "systemctl reboot", &[0, CONNECTION_CLOSED])?;
        op.wait("the shutdown", || {
            for &machine in machines {
                ensure!(
                    !op.rack.vm(machine).outlet.is_on(),
                    "{machine} is still running"
                );
            }
            Ok(())
        })
    }

    fn boot(&self, machines: &[Machine]) -> Result<()> {
        for &machine in machines {
            log(format!("{machine} boots"));
            self.operator.rack.vm(machine).power_on()?;
        }
        machines.iter().try_for_each(|it| self.await_boot(*it))
    }

    /// No unit may fail.
    fn await_boot(&self, machine: Machine) -> Result<()> {
        self.operator.poll(machine, "uname -r")?;
        self.operator.run(
            machine,
            "systemctl is-system-running --wait || { systemctl --failed; false; }",
        )
    }

    fn await_commits(&self) -> Result<()> {
        const ROWS: usize = 8;
        let (from, before) = {
            let history = &self.client.state().history;
            (history.len(), history.acknowledged())
        };
        self.operator
            .wait(&format!("commits on {}", self.active), || {
                let state = self.client.state();
                let rows = state.history.acknowledged() - before;
                ensure!(
                    rows >= ROWS && state.history.answered_by(self.active.name(), from),
                    "{rows} new rows on any node; the client's last error: {}",
                    state.last_error.as_deref().unwrap_or("none")
                );
                Ok(())
            })
    }

    fn await_health(&mut self) -> Result<()> {
        let (op, standby) = (&self.operator, self.active.peer());
        self.await_commits()?;
        self.dual_owner += u64::from(op.ask(standby, "pidof mariadbd")?.status == 0);
        op.poll(self.active, "failover status")?;
        op.poll(standby, "failover status")?;
        op.run(self.active, "findmnt -n -O noatime /srv/store1")
    }

    fn without_restart(&mut self, phase: fn(&mut Self) -> Result<()>) -> Result<()> {
        let before = self.client.state().history.epoch();
        phase(self)?;
        ensure!(
            self.client.state().history.epoch() == before,
            "MariaDB was restarted"
        );
        Ok(())
    }

    fn with_clean_stop(&mut self, phase: fn(&mut Self) -> Result<()>) -> Result<()> {
        self.operator
            .run(self.active, &format!("rm -f {CLEAN_STOP}"))?;
        phase(self)?;
        let mark = self
            .operator
            .run(self.active, &format!("test -s {CLEAN_STOP}"));
        mark.context("MariaDB was killed, or lxcfs stopped before it")
    }

    fn timed(&mut self, name: &str, phase: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        println!("\n== {name}");
        let (start, from) = (elapsed(), self.client.state().history.len());
        phase(self).with_context(|| format!("phase {name}"))?;
        let gap = self.client.state().history.longest_gap(from);
        self.timings.push(Timing {
            phase: name.to_owned(),
            duration: elapsed() - start,
            longest_gap: Duration::from_millis(gap.unwrap_or_default()),
        });
        Ok(())
    }
}

struct Timing {
    phase: String,
    duration: Duration,
    longest_gap: Duration,
}

pub(crate) struct Outcome {
    pub(crate) verdict: Verdict,
    timings: Vec<Timing>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<24} duration   longest time without a commit",
            "phase"
        )?;
        for timing in &self.timings {
            let (took, gap) = (timing.duration.as_secs(), timing.longest_gap.as_secs_f64());
            writeln!(f, "  {:<22} {took:>6} s {gap:>7.1} s", timing.phase)?;
        }
        write!(f, "\nverdict\n{}", self.verdict)
    }
}
