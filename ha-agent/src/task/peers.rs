//! Coordination with the peers through etcd: modes, member status and switchovers.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ha_arbiter::{Node, Request};
use ha_failover::agent::{self, AgentState};
use ha_failover::placement::{Automatic, Watchdog as WatchdogMode};
use ha_failover::runtime::resolve;
use ha_failover::{Maintenance, What, operate};

use super::{First, Message, PAUSE, RENEWED, Stops, Task, log, now};
use crate::error::Result;
use crate::etcd_client::{EtcdClient, mark_manual_mode};
use crate::notes::{
    self, Asked, Disarmed, MemberStatus, Mode, Notes, SwitchoverReply, SwitchoverRequest,
};
use crate::watchdog;

/// How long a node that was asked for may take until it says that it can serve.
const GETS_READY: Duration = Duration::from_secs(15);

/// A switchover that was asked for.
#[derive(Clone, Debug)]
pub(super) struct PendingSwitchover {
    request: SwitchoverRequest,
    until: Duration,
    /// The node that was asked whether it can serve.
    asked: Option<String>,
}

impl PendingSwitchover {
    pub(super) fn new(request: SwitchoverRequest) -> Self {
        PendingSwitchover {
            request,
            until: now() + GETS_READY,
            asked: None,
        }
    }
}

/// Hands a switchover request to the active node.
pub(super) fn post_request(
    record: &mut EtcdClient,
    request: &SwitchoverRequest,
) -> Result<(), String> {
    let text = serde_json::to_string(request).map_err(|e| e.to_string())?;
    let note = (notes::WISH.to_owned(), Some(text), Some(notes::REQUEST_TTL));
    record.write_note(&note).map_err(|e| e.to_string())
}

impl Task {
    pub(super) fn automatic(&self) -> &Automatic {
        let automatic = self.resource.automatic.as_ref();
        automatic.expect("only such resources have a task")
    }

    /// Processes what the others have left in etcd.
    pub(super) fn read(&mut self, notes: Notes) {
        self.heartbeats.read(now(), &notes.revisions);
        if notes.disarmed != self.notes.disarmed {
            let name = &self.resource.name;
            match &notes.disarmed {
                Some(disarmed) => log(name, &disarmed.line()),
                None => log(name, "armed again"),
            }
        }
        if let Some(request) = &notes.wish
            && self.last_request_id.as_ref() != Some(&request.id)
            && notes
                .heard
                .as_ref()
                .is_none_or(|heard| heard.id != request.id)
            && request.from == self.cluster.name()
        {
            self.last_request_id = Some(request.id.clone());
            self.pending_switchover = Some(PendingSwitchover::new(request.clone()));
        }
        if let Some(asked) = &notes.asked
            && asked.node == self.cluster.name()
            && self.asked.as_ref() != Some(&asked.id)
        {
            self.asked = Some(asked.id.clone());
            self.check_state_dir();
        }
        let nodes = || notes.nodes.values();
        // What this node has left itself may be older than its file.
        let me = self.cluster.name();
        let differs = nodes().filter(|of| of.node != me && of.placement != self.digest);
        let differs: Vec<_> = differs.map(|of| of.node.clone()).collect();
        if differs != self.status.differs && !differs.is_empty() {
            let those = differs.join(", ");
            let text = format!(
                "the placement differs on {those}: make the files identical except for [local], \
                 and restart the agents"
            );
            log(&self.resource.name, &text);
        }
        self.status.differs = differs;
        let serving = nodes().filter(|of| of.serves);
        self.status.serving = serving.map(|of| of.node.clone()).collect();
        self.status.disarmed.clone_from(&notes.disarmed);
        if notes.heard.is_some() {
            self.status.heard.clone_from(&notes.heard);
        }
        if self.by_hand.is_some() && !notes.has(Mode::Ignore) {
            match std::fs::remove_file(agent::by_hand(&self.state_dir, &self.resource.name)) {
                // It is tried again with the next notes.
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {}
                _ => self.by_hand = None,
            }
        }
        self.notes = notes;
    }

    /// Reads the notes now and then, while the state machine asks nothing.
    pub(super) fn ask_notes(&mut self) {
        if now() >= self.asked_notes + PAUSE {
            self.asked_notes = now();
            let _ = self.questions.send((None, Request::Observe));
        }
    }

    /// Why this node, which does not serve, is not to begin.
    pub(super) fn why_not(&self) -> Option<String> {
        if let Ok(Some(maintenance)) = Maintenance::read(&self.state_dir) {
            return Some(format!("in maintenance: {}", maintenance.reason));
        }
        if let Some(why) = &self.watchdog_error {
            return Some(format!("a watchdog is required: {why}"));
        }
        // What a node has, it serves again after a restart. So a move that has begun is ended, too.
        let owns = self
            .record
            .is_some_and(|record| record.owner == self.handle.config.me);
        let disarmed = self.notes.disarmed.as_ref().filter(|_| !owns);
        disarmed.map(|disarmed| disarmed.line())
    }

    /// Manual mode. As long as the record is there it still counts: nothing is done then, as with
    /// `freeze`.
    pub(super) fn in_manual_mode(&self) -> bool {
        self.notes.has(Mode::Ignore) && self.no_record
    }

    /// Manual mode: nothing is done, and nothing is on record.
    pub(super) fn ignore(&mut self) {
        self.forget_record();
        self.flap_guard.resume();
        self.blocked = false;
        let disarmed = self.notes.disarmed.as_ref().map(Disarmed::line);
        let problem = self.enter_manual_mode_once().err().map(|e| e.to_string());
        self.status
            .set_state(AgentState::Manual, problem.or(disarmed).unwrap_or_default());
        self.ask_notes();
    }

    /// There is no record any more, so no node takes over by itself, and this one needs no lease.
    pub(super) fn forget_record(&mut self) {
        if self.agent.take().is_some() {
            let _ = std::fs::remove_file(resolve(RENEWED).join(&self.resource.name));
            self.noted = Duration::ZERO;
        }
        (self.first, self.serving, self.moving) = (First::Unknown, false, None);
        self.record = None;
        self.unguard();
        self.status.owner = None;
        self.status.current.clear();
    }

    /// As `failover-agent forget` does, once for each record that was deleted. This node may never
    /// have seen it.
    fn enter_manual_mode_once(&mut self) -> Result<()> {
        let last = self.notes.forgotten_at.to_string();
        if self.by_hand.as_ref() == Some(&last) && !self.has_noted() {
            return Ok(());
        }
        self.enter_manual_mode()?;
        mark_manual_mode(&self.state_dir, &self.resource.name, &last)?;
        self.by_hand = Some(last);
        Ok(())
    }

    /// This node has noted that there is a record.
    pub(super) fn has_noted(&self) -> bool {
        agent::noted(&self.state_dir, &self.resource.name).exists()
    }

    /// Tells the manual commands what the last record knew.
    pub(super) fn enter_manual_mode(&self) -> Result<()> {
        let me = self.cluster.name();
        let last = self.notes.forgotten.as_ref();
        let has_all = last.map(|last| last.current.iter().any(|node| node == me));
        Ok(agent::enter_manual_mode(&self.node, has_all)?)
    }

    /// Has the watchdog reset this node when it serves for longer than it may.
    pub(super) fn guard(&self) -> Result<(), String> {
        let Some(agent) = &self.agent else {
            return Ok(());
        };
        if self.automatic().watchdog == WatchdogMode::Off {
            return Ok(());
        }
        let timeout = watchdog::timeout(&self.timing);
        self.watchdog
            .arm(&self.resource.name, agent.until(), timeout)
    }

    /// The node to which the service can go: the named one, or the first that can. `healthy`: not
    /// one where a container gave no service.
    pub(super) fn target(&self, to: Option<&str>, healthy: bool) -> Result<Node, String> {
        let config = &self.handle.config;
        let name = &self.resource.name;
        let me = self.cluster.name();
        if let Some(to) = to
            && (to == me || config.members.node(to).is_none())
        {
            return Err(format!("{to} is not a peer with a replica of {name}"));
        }
        let others = self.resource.others(me);
        let mut reasons = Vec::new();
        for node in others.into_iter().filter(|n| to.is_none_or(|to| to == *n)) {
            let of = self.notes.nodes.get(node);
            let why_not = match of {
                None => Some("failover-agent is not running there".to_owned()),
                Some(of) if of.placement != self.digest => Some("its placement differs".to_owned()),
                Some(of) => of.why_not.clone(),
            };
            let behind = !self.status.current.iter().any(|current| current == node);
            let behind = behind.then(|| "its replica is not up to date".to_owned());
            let unwell = self.notes.unwell.get(node).filter(|_| healthy).cloned();
            match (why_not.or(behind).or(unwell), config.members.node(node)) {
                (None, Some(node)) => return Ok(node),
                (why, _) => reasons.push(format!("{node}: {}", why.unwrap_or_default())),
            }
        }
        Err(format!("no peer can take over ({})", reasons.join("; ")))
    }

    /// Begins the switchover that somebody has asked for, or says why not.
    pub(super) fn begin_switchover(&mut self) {
        if self.busy.is_some() || self.moving.is_some() {
            return;
        }
        self.stops = Stops::default();
        if let Some(to) = self.begun_before() {
            self.moving = Some(to);
            return;
        }
        let Some(pending_switchover) = self.pending_switchover.clone() else {
            return;
        };
        let Some(target) = self.choose_target(&pending_switchover) else {
            return;
        };
        if let Err(why) = &target {
            log(&self.resource.name, &format!("no switchover: {why}"));
        }
        let to = target.as_ref().ok().copied();
        let name = to.and_then(|to| self.handle.config.members.name(to));
        let heard = SwitchoverReply {
            id: pending_switchover.request.id,
            to: name.map(str::to_owned),
            epoch: self.record.map(|record| record.epoch),
            why: target.err(),
        };
        self.pending_switchover = None;
        self.moving = to;
        self.answer(heard);
    }

    /// Where an earlier process of this agent had begun to move the service, if the record is still
    /// as it was then.
    fn begun_before(&mut self) -> Option<Node> {
        let heard = self.notes.heard.as_ref()?;
        let record = self.record.as_ref()?;
        let config = &self.handle.config;
        if self.answered.as_ref() == Some(&heard.id)
            || heard.why.is_some()
            || heard.epoch != Some(record.epoch)
            || record.owner != config.me
        {
            return None;
        }
        self.answered = Some(heard.id.clone());
        let to = heard.to.as_ref()?;
        log(
            &self.resource.name,
            &format!("resuming the switchover to {to}"),
        );
        config.members.node(to)
    }

    /// Moves the service back to the preferred node when the placement asks for that.
    pub(super) fn fail_back(&mut self, seen: &ha_arbiter::Drbd) {
        let owner = self.resource.owner.clone();
        let rests =
            self.busy.is_none() && self.pending_switchover.is_none() && self.moving.is_none();
        let calm = self.notes.disarmed.is_none() && self.restarts_exhausted.is_none() && rests;
        let serves = self.serving && seen.primary && owner != self.cluster.name();
        let healthy = calm && serves && self.target(Some(&owner), true).is_ok();
        if std::mem::take(&mut self.may_fail_back) && healthy {
            log(&self.resource.name, &format!("failing back to {owner}"));
            self.queue_switchover(owner);
        } else if self.failback.observe(now(), healthy) {
            self.check_failback(owner);
        }
    }

    /// Runs the preflight checks of a switchover on a thread, because they may wait for ssh.
    fn check_failback(&self, to: String) {
        let (cluster, handle) = (self.cluster.clone(), Arc::clone(&self.handle));
        let work = move || match operate::plan_switch(&cluster, &handle.name, Some(&to))
            .map(|event| event.what)
        {
            Ok(What::Refused(why)) => {
                log(&handle.name, &format!("cannot fail back to {to}: {why}"))
            }
            _ => handle.send(Message::MayFailBack),
        };
        // Without a thread it is tried after the next stable period.
        let _ = thread::Builder::new()
            .name("ha-failback".into())
            .spawn(work);
    }

    /// This node itself asks for a switchover.
    pub(super) fn queue_switchover(&mut self, to: String) {
        let me = self.cluster.name().to_owned();
        self.pending_switchover = Some(PendingSwitchover::new(SwitchoverRequest {
            id: format!("{me}-{}", now().as_millis()),
            from: me,
            to: Some(to),
        }));
    }

    /// Where the service can go. `None`: that is not known yet, because the target is asked first.
    /// What it has said before may be out of date, and then nobody would serve.
    fn choose_target(
        &mut self,
        pending_switchover: &PendingSwitchover,
    ) -> Option<Result<Node, String>> {
        if let Some(disarmed) = &self.notes.disarmed {
            return Some(Err(disarmed.line()));
        }
        let PendingSwitchover {
            request,
            until,
            asked,
        } = pending_switchover;
        let Some(node) = asked else {
            let named = request.to.as_deref();
            let members = &self.handle.config.members;
            let node = match self.target(named, false) {
                Ok(to) => members.name(to).unwrap_or_default().to_owned(),
                Err(why) => {
                    let others = self.resource.others(self.cluster.name());
                    let mut fits = others.iter().filter(|n| named.is_none_or(|to| to == **n));
                    let Some(first) = fits.next() else {
                        return Some(Err(why));
                    };
                    (*first).to_owned()
                }
            };
            let question = Asked {
                id: request.id.clone(),
                node: node.clone(),
            };
            let text = serde_json::to_string(&question).ok();
            let note = (notes::ASKED.to_owned(), text, Some(notes::REQUEST_TTL));
            let _ = self.note_writer.send(note);
            let asked = Some(node);
            self.pending_switchover = Some(PendingSwitchover {
                asked,
                ..pending_switchover.clone()
            });
            return None;
        };
        let announced = self.notes.nodes.get(node);
        let answered = announced.is_some_and(|of| of.answers.as_ref() == Some(&request.id));
        match self.target(Some(node), false) {
            _ if !answered && now() < *until => None,
            Ok(_) if !answered => Some(Err(format!("failover-agent is not responding on {node}"))),
            target => Some(target),
        }
    }

    /// The switchover that had begun does not go on.
    pub(super) fn abort_switchover(&mut self, why: &str) {
        log(&self.resource.name, &format!("no switchover: {why}"));
        if let Some(heard) = &self.status.heard {
            let heard = SwitchoverReply {
                why: Some(why.to_owned()),
                ..heard.clone()
            };
            self.answer(heard);
        }
    }

    fn answer(&mut self, heard: SwitchoverReply) {
        let text = serde_json::to_string(&heard).ok();
        let note = (notes::HEARD.to_owned(), text, Some(notes::REPLY_TTL));
        let _ = self.note_writer.send(note);
        self.answered = Some(heard.id.clone());
        self.notes.heard = Some(heard.clone());
        self.status.heard = Some(heard);
    }

    /// Somebody says that the nodes that are not connected are off: nobody waits for their leases
    /// then.
    pub(super) fn attested(&mut self, text: &str) {
        let config = &self.handle.config;
        let Some(agent) = &mut self.agent else {
            return;
        };
        let Some(revision) = agent.seen().map(|seen| seen.revision) else {
            return;
        };
        let lost = config
            .setup
            .nodes
            .without(config.me)
            .but(self.last.connected);
        for node in lost.iter() {
            let name = config.members.name(node).unwrap_or_default();
            log(
                &self.resource.name,
                &format!("{name} is attested to be off: {text}"),
            );
            agent.proved_off(node, revision);
        }
    }

    /// Publishes this node's member status, on change and periodically.
    pub(super) fn announce(&mut self) {
        let at = now();
        let due = |announced: Duration| at >= announced + notes::MEMBER_TTL / 3;
        let is_due = self
            .announced
            .as_ref()
            .is_none_or(|(_, announced)| due(*announced));
        if is_due && !self.last.primary && self.automatic().watchdog == WatchdogMode::Required {
            let timeout = watchdog::timeout(&self.handle.config.setup);
            let name = &self.resource.name;
            self.watchdog_error = self.watchdog.arm(name, at + timeout, timeout).err();
            self.watchdog.release(name);
        }
        if is_due && self.unwritable.is_some() {
            self.check_state_dir();
        }
        let held = self.flap_guard.why(at).map(str::to_owned);
        let of = MemberStatus {
            node: self.cluster.name().to_owned(),
            machine: self.machine.clone(),
            placement: self.digest.clone(),
            serves: self.serving && self.busy.is_none() && !self.blocked,
            answers: self.asked.clone(),
            why_not: if self.last.primary {
                None
            } else {
                held.or(self.why_not()).or(self.unwritable.clone())
            },
        };
        if !is_due
            && self
                .announced
                .as_ref()
                .is_some_and(|(announced, _)| *announced == of)
        {
            return;
        }
        let text = serde_json::to_string(&of).ok();
        let note = (MemberStatus::name(&of.node), text, Some(notes::MEMBER_TTL));
        let _ = self.note_writer.send(note);
        self.announced = Some((of, at));
    }
}
