//! `failover drill`: moves a store there and back while a throw-away container in it keeps numbered records, and judges
//! what became of them.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ha_failover::operate;
use ha_failover::status::{everywhere, status};
use ha_failover::{
    Cluster, CommandFencer, Error, ErrorKind, Event, Facts, Fencer, NewContainer, Observer,
    Outcome, Report, Request, Resource, Result, Takeover,
};
use lxc_rs::{Container, LxcPath};
use node_ops::files;
use serde_json::json;
use tools::exit;
use tools::picture::{OPEN, Picture, Service, State};
use tools::workload::verdict::{self, History, Verdict};
use tools::workload::{PROGRAM, client};

use crate::cli::Drill;
use crate::output::Output;
use crate::{absolute, leave_directory};

/// The container of the drill.
const NAME: &str = "failover-drill";
const WRITERS: u32 = 4;
/// Between two records of a writer: most of the store's speed is left to its services.
const PAUSE: Duration = Duration::from_millis(10);
/// How long they write before each move.
const WRITES: Duration = Duration::from_secs(2);
/// How long an answer may take after a move. The process that waits for this one allows a minute between operations.
const ANSWERS: Duration = Duration::from_secs(30);
/// To create the container, to end it, to delete it.
const CONTAINER: Duration = Duration::from_secs(15);

/// Why a drill ends early: an error, or an operation that was not done and has said why, with its exit status.
enum Stop {
    Error(Error),
    NotDone(u8),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Stop::Error(error)
    }
}

struct Play<'a> {
    cluster: Cluster,
    resource: Resource,
    output: &'a mut Output,
    begun: Instant,
    picture: Picture,
    /// What was done, and how long no record was acknowledged then, in milliseconds.
    gaps: Vec<(String, u64)>,
}

pub(crate) fn run(cluster: &Cluster, drill: &Drill, output: &mut Output) -> Result<u8> {
    let svg = drill.svg.as_deref().map(absolute);
    leave_directory();
    let resource = cluster.placement().resource(&drill.resource)?.clone();
    let name = resource.name.as_str();
    let here = cluster.name().to_owned();
    if drill.clean {
        if !serves(cluster, name)? {
            let text = format!("{here} does not serve {name}");
            return Err(Error::new(ErrorKind::Observe, text).remedy("run it on the node that does"));
        }
        end_container(&resource)?;
        delete_container(&resource)?;
        output.say(&format!("nothing of a drill is left in {name}"));
        return Ok(exit::DONE);
    }
    let (other, facts) = may_begin(cluster, &resource, drill)?;
    // What a drill that was killed has left.
    end_container(&resource)?;
    delete_container(&resource)?;
    let mut play = Play {
        cluster: cluster.clone().hosting(name, NAME)?,
        resource: resource.clone(),
        output,
        begun: Instant::now(),
        picture: Picture {
            title: format!("Drill: {name} moves from {here} to {other} and back"),
            ..Picture::default()
        },
        gaps: Vec::new(),
    };
    play.picture.node(&here).states = vec![(0, State::Mounted)];
    play.picture.node(&other).states = vec![(0, State::Secondary)];
    let nodes = [&here, &other].map(|node| (node.as_str(), resource.nodes[node].address));
    let listen = nodes.map(|(node, ip)| (node, SocketAddr::new(ip, drill.port)));
    let writers = Writers::start(listen.iter().map(|(_, at)| *at).collect())?;

    let played = play.play(&writers, &listen, &other, drill.with_power_off);
    let history = writers.stop();
    let records = play.clean();
    if let (Err(Stop::Error(e)), Err(_)) = (&played, &records) {
        play.output.error(e);
    }
    let records = records?;
    match played {
        Err(Stop::Error(e)) => return Err(e),
        Err(Stop::NotDone(status)) => return Ok(status),
        Ok(()) => {}
    }
    let verdict = Verdict::judge(&history, &records);
    play.tell(&verdict, &promise(&facts));
    if let Some(path) = svg {
        let mut picture = play.picture;
        picture.services.retain(|s| s.name != NAME);
        picture.services.extend(Service::seen("drill", &history, 0));
        draw_or_complain(&picture, &path);
    }
    Ok(if verdict.kept() {
        exit::DONE
    } else {
        exit::ERROR
    })
}

/// Writes a picture into a file that everybody may read.
pub(crate) fn draw(picture: &Picture, path: &Path) -> Result<()> {
    let write = || {
        let mut file = files::Replacement::of(path)?.mode(0o644);
        file.write(picture.to_svg().as_bytes())?;
        file.commit()
    };
    write().map_err(|e| Error::new(ErrorKind::Observe, "the picture is not written").caused_by(e))
}

/// The same after a move. The exit status says what became of the service, with or without a picture.
pub(crate) fn draw_or_complain(picture: &Picture, path: &Path) {
    if let Err(e) = draw(picture, path) {
        tools::complain(&format!("failover: {}", e.chain()));
    }
}

/// Whether this node serves the resource.
fn serves(cluster: &Cluster, resource: &str) -> Result<bool> {
    let here = status(cluster, Some(resource))?;
    Ok(here.iter().any(|s| s.verdict.word == "serving"))
}

/// The node that the store can move to, and the facts of this one; an error unless all is well.
fn may_begin(cluster: &Cluster, resource: &Resource, drill: &Drill) -> Result<(String, Facts)> {
    let (name, here) = (&resource.name, cluster.name());
    let refuse = |text: String, remedy: String| {
        Err(Error::new(ErrorKind::Observe, format!("no drill: {text}")).remedy(remedy))
    };
    if ha_failover::agent::status(name).is_some_and(|s| s.in_control()) {
        return refuse(
            format!("failover-agent decides which node serves {name}"),
            "run `failover disarm ignore --reason \"Ann: a drill\"` first, and `failover arm` afterwards".into(),
        );
    }
    let mut all = status(cluster, Some(name))?;
    let overview = everywhere(cluster, Some(name), &all)?.remove(0);
    let view = |node: &str| overview.nodes.get(node);
    if !view(here).is_some_and(|view| view.serves) {
        let (text, remedy) = (overview.summary, "run it on the node that serves");
        return refuse(text, remedy.into());
    }
    let mut others = resource.others(here).into_iter();
    let other = others.find(|node| view(node).is_some_and(|view| view.could_serve()));
    let (Some(other), exit::DONE) = (other, overview.exit) else {
        let text = format!("{name} is not well: {overview}");
        return refuse(text, "correct that first; nothing was changed".into());
    };
    // Pacemaker may decide, for example.
    let move_there = operate::plan_switch(cluster, name, Some(other))?;
    if move_there.complains() {
        return refuse(move_there.to_string(), "nothing was changed".into());
    }
    let facts = all.remove(0).facts;
    if drill.with_power_off {
        if facts.record_unseen {
            return refuse(
                format!("by the placement failover-agent decides which node serves {name}"),
                "with the agents running, run `failover disarm ignore --reason \"Ann: a drill\"` first, and `failover arm` afterwards; or leave --with-power-off out".into(),
            );
        }
        if !(facts.conf.protocol.as_deref() == Some("C") && fencing(&facts) == Some(SAFE)) {
            return refuse(
                "the takeover would ask what may be lost".into(),
                format!(
                    "set protocol C and `fencing {SAFE}` in drbd.conf, or leave --with-power-off out"
                ),
            );
        }
        if CommandFencer::from_placement(&resource.fence).is_none() {
            return refuse(
                format!("the placement has no command that switches {other} off"),
                "add [resource.fence] to it, or leave --with-power-off out".into(),
            );
        }
        let others = everywhere(cluster, None, &status(cluster, None)?)?;
        let serves = |o: &&ha_failover::status::Overview| {
            o.resource != *name && o.nodes.get(other).is_some_and(|view| view.serves)
        };
        if let Some(second) = others.iter().find(serves) {
            let second = &second.resource;
            return refuse(
                format!("{other} serves {second}, and would lose its power"),
                format!("move it away first: `failover switch {second}`"),
            );
        }
    }
    Ok((other.to_owned(), facts))
}

/// The policy with which no write is lost.
const SAFE: &str = "resource-and-stonith";

fn fencing(facts: &Facts) -> Option<&str> {
    facts.drbd.as_ref()?.fencing.as_deref()
}

impl Play<'_> {
    fn part(&mut self, what: &str) {
        self.picture
            .parts
            .push((millis(self.begun), what.to_owned()));
        self.output.say(&format!("\n== {what}"));
    }

    fn play(
        &mut self,
        writers: &Writers,
        listen: &[(&str, SocketAddr)],
        other: &str,
        power_off: bool,
    ) -> Result<(), Stop> {
        let (name, here) = (self.resource.name.clone(), self.cluster.name().to_owned());
        self.part(&format!(
            "a throw-away container in {name} keeps numbered records"
        ));
        let made = furnish(listen)?;
        let (rootfs, config) = (made.path().join("rootfs"), made.path().join("config"));
        let new = NewContainer::new(NAME, &rootfs, &config);
        let mut silent = |_: &Event| {};
        operate::create_container(&self.cluster, &name, &new, CONTAINER, &mut silent)?.done()?;
        operate::run(&self.cluster, &name, &Request::restart(NAME), &mut silent)?.done()?;
        writers.answered_by(&here, 0, listen)?;
        for to in [other, here.as_str()] {
            self.moves(writers, listen, to)?;
        }
        if power_off {
            self.moves(writers, listen, other)?;
            self.pause()?;
            self.part(&format!("{other} is switched off, and {here} takes over"));
            let from = writers.mark();
            let fencer = CommandFencer::from_placement(&self.resource.fence);
            fencer.map_or(Ok(()), |mut fencer| fencer.off(other))?;
            let at = millis(self.begun);
            self.picture
                .events
                .push((at, format!("{other} loses power")));
            self.picture.node(other).states.push((at, State::Off));
            for service in &mut self.picture.services {
                service.away.push((at, OPEN));
            }
            let takeover = Request::Takeover(Takeover::default());
            self.does(|cluster, tell| operate::run(cluster, &name, &takeover, tell))?;
            self.answered(writers, listen, &here, from, &format!("loss of {other}"))?;
        }
        self.pause()
    }

    fn moves(
        &mut self,
        writers: &Writers,
        listen: &[(&str, SocketAddr)],
        to: &str,
    ) -> Result<(), Stop> {
        self.pause()?;
        let name = self.resource.name.clone();
        self.part(&format!("{name} moves to {to}"));
        let from = writers.mark();
        self.does(|cluster, tell| operate::switch(cluster, &name, Some(to), tell))?;
        self.answered(writers, listen, to, from, &format!("move to {to}"))
    }

    /// Waits for an answer of that node, and notes how long there was none.
    fn answered(
        &mut self,
        writers: &Writers,
        listen: &[(&str, SocketAddr)],
        node: &str,
        from: usize,
        what: &str,
    ) -> Result<(), Stop> {
        writers.answered_by(node, from, listen)?;
        let gap = writers.lock().longest_gap(from);
        self.gaps.extend(gap.map(|ms| (what.to_owned(), ms)));
        Ok(())
    }

    fn does(
        &mut self,
        operation: impl FnOnce(&Cluster, &mut dyn Observer) -> Result<Report>,
    ) -> Result<(), Stop> {
        let (begun, picture, output) = (self.begun, &mut self.picture, &mut *self.output);
        let mut tell = |event: &Event| {
            picture.hears(millis(begun), &event.to_json());
            output.event(event);
        };
        let report = operation(&self.cluster, &mut tell)?;
        match report.outcome {
            Outcome::Done => Ok(()),
            outcome => Err(Stop::NotDone(outcome.exit())),
        }
    }

    /// Lets the writers write for a while, unless a signal asks for the end.
    fn pause(&self) -> Result<(), Stop> {
        let until = Instant::now() + WRITES;
        while Instant::now() < until {
            if self.cluster.interrupted().load(Ordering::SeqCst) {
                return Err(Stop::NotDone(exit::UNDONE));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Ends the container and deletes it, on the node where the drill began; returns its records.
    fn clean(&mut self) -> Result<BTreeMap<u32, Vec<u8>>> {
        // A signal has ended the drill. This is not to be ended.
        self.cluster.interrupted().store(false, Ordering::SeqCst);
        let (name, here) = (self.resource.name.clone(), self.cluster.name().to_owned());
        if !serves(&self.cluster, &name)? {
            let back =
                self.does(|cluster, tell| operate::switch(cluster, &name, Some(&here), tell));
            if back.is_err() {
                let text = format!(
                    "{here} does not serve {name} any more, and the container {NAME} is still in it"
                );
                return Err(Error::new(ErrorKind::NotDone, text).remedy(format!(
                    "run `failover drill {name} --clean` on the node that serves it"
                )));
            }
        }
        end_container(&self.resource)?;
        let mut records = BTreeMap::new();
        let data = self.resource.lxcpath.join(NAME).join("rootfs/data");
        for writer in 0..WRITERS {
            // It may not have written anything.
            if let Ok(content) = fs::read(data.join(format!("w{writer}.log"))) {
                records.insert(writer, content);
            }
        }
        delete_container(&self.resource)?;
        Ok(records)
    }

    fn tell(&mut self, verdict: &Verdict, promise: &str) {
        let gaps = self.gaps.iter();
        let json: Vec<_> = gaps
            .clone()
            .map(|(what, ms)| json!({"what": what, "ms": ms}))
            .collect();
        self.output.json(&json!({
            "event": "drill", "resource": self.resource.name, "kept": verdict.kept(), "verdict": verdict,
            "gaps": json, "promise": promise, "schema": operate::SCHEMA,
        }));
        let gaps = gaps.map(|(what, ms)| format!("  {what:<22} {ms:>8} ms without an answer\n"));
        let ends = if verdict.kept() {
            "Nothing was lost, and never two nodes served."
        } else {
            "THE PROMISE WAS BROKEN."
        };
        let gaps: String = gaps.collect();
        let all = format!("{verdict}{gaps}{ends}\nWhat this configuration promises: {promise}");
        let lines = all.lines().flat_map(|line| line.split_inclusive(". "));
        self.picture.verdict = lines.map(|line| line.trim().to_owned()).collect();
        self.output.say(&format!(
            "\n== verdict\n{verdict}{gaps}\n{ends}\nWhat this configuration promises: {promise}"
        ));
    }
}

/// What is promised about acknowledged writes.
fn promise(facts: &Facts) -> String {
    let protocol = facts.conf.protocol.as_deref().unwrap_or("C");
    if protocol != "C" {
        return format!(
            "little: with protocol {protocol} an acknowledged write may be on one node only, and is lost with it. Protocol C waits for both."
        );
    }
    if fencing(facts) == Some(SAFE) {
        return "each acknowledged write survives the loss of one node. While the nodes are apart, writes wait until the other one is back or proved to be off.".into();
    }
    "each write that was acknowledged while the nodes were connected survives the loss of one node. While they are apart, the node that serves writes on alone, and those writes are lost with it: `fencing resource-and-stonith` in drbd.conf prevents that.".into()
}

/// What the container is made from.
fn furnish(listen: &[(&str, SocketAddr)]) -> Result<tempfile::TempDir> {
    let failed = |e: &dyn std::fmt::Display| {
        let text = format!("the container of the drill cannot be prepared: {e}");
        Error::new(ErrorKind::Observe, text)
    };
    let dir = tempfile::tempdir().map_err(|e| failed(&e))?;
    let rootfs = dir.path().join("rootfs");
    for name in ["sbin", "data", "dev", "proc", "sys", "tmp"] {
        files::make_dirs(&rootfs.join(name), 0o755).map_err(|e| failed(&e))?;
    }
    let write = |path: &Path, bytes: &[u8]| files::replace(path, bytes).map_err(|e| failed(&e));
    let init = rootfs.join("sbin/init");
    write(&init, PROGRAM)?;
    fs::set_permissions(&init, fs::Permissions::from_mode(0o755)).map_err(|e| failed(&e))?;
    let listen: Vec<_> = listen
        .iter()
        .map(|(node, at)| format!("{node}={at}"))
        .collect();
    // In the network of its node: it needs no address of its own, and no bridge.
    let config = format!(
        "lxc.uts.name = {NAME}\nlxc.mount.auto = proc:mixed sys:ro\nlxc.signal.halt = SIGTERM\nlxc.net.0.type = none\n\
         lxc.environment = WORKLOAD_IDLE=60\nlxc.environment = WORKLOAD_LISTEN={}\n",
        listen.join(",")
    );
    write(&dir.path().join("config"), config.as_bytes())?;
    Ok(dir)
}

/// The container of a drill in this store, if there is one.
fn container(resource: &Resource) -> Result<Option<Container>> {
    let lxcpath = LxcPath::new(&resource.lxcpath).map_err(remains)?;
    match Container::locate(&lxcpath, NAME) {
        Ok(container) => Ok(Some(container)),
        Err(e) if e.kind() == lxc_rs::ErrorKind::NotDefined => Ok(None),
        Err(e) => Err(remains(e)),
    }
}

fn remains(e: lxc_rs::Error) -> Error {
    Error::new(ErrorKind::Observe, format!("the container {NAME} remains")).caused_by(e)
}

fn end_container(resource: &Resource) -> Result<()> {
    let Some(container) = container(resource)? else {
        return Ok(());
    };
    for stop in [Container::shutdown, Container::stop] {
        match stop(&container, CONTAINER) {
            Ok(lxc_rs::Outcome::Done(())) => return Ok(()),
            Err(e) if e.kind() == lxc_rs::ErrorKind::NotRunning => return Ok(()),
            Ok(lxc_rs::Outcome::Unknown(_)) => {}
            Err(e) => return Err(remains(e)),
        }
    }
    let text = format!("the container {NAME} does not end");
    Err(Error::new(ErrorKind::Observe, text))
}

fn delete_container(resource: &Resource) -> Result<()> {
    let Some(container) = container(resource)? else {
        return Ok(());
    };
    container
        .destroy(CONTAINER)
        .and_then(lxc_rs::Outcome::done)
        .map_err(remains)
}

/// The writers, on a thread, with what was acknowledged so far.
struct Writers {
    stop: Arc<AtomicBool>,
    history: Arc<Mutex<History>>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Writers {
    fn start(addresses: Vec<SocketAddr>) -> Result<Self> {
        let (stop, history) = (
            Arc::<AtomicBool>::default(),
            Arc::<Mutex<History>>::default(),
        );
        let (stops, notes) = (Arc::clone(&stop), Arc::clone(&history));
        let write = move || {
            client::write(&addresses, WRITERS, PAUSE, &stops, &|line| {
                if let Some(report) = verdict::Report::from_line(line) {
                    notes
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(report);
                }
                Ok(())
            })
        };
        let thread = thread::Builder::new().name("ha-drill".into()).spawn(write);
        let thread = thread.map_err(|e| {
            Error::new(ErrorKind::Observe, "no thread for the writers").caused_by(e)
        })?;
        Ok(Writers {
            stop,
            history,
            thread,
        })
    }

    fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn mark(&self) -> usize {
        self.lock().len()
    }

    fn answered_by(&self, node: &str, from: usize, listen: &[(&str, SocketAddr)]) -> Result<()> {
        let begun = Instant::now();
        while !self.lock().answered_by(node, from) {
            if begun.elapsed() > ANSWERS {
                let at = listen.iter().find(|(name, _)| *name == node);
                let at = at.map(|(_, at)| at.to_string()).unwrap_or_default();
                let text = format!("the container of the drill does not answer at {at} on {node}");
                return Err(Error::new(ErrorKind::Observe, text).remedy(
                    "let that port through between the nodes, or choose another one with --port",
                ));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Lets each writer finish its record.
    fn stop(self) -> History {
        self.stop.store(true, Ordering::Relaxed);
        // Its lines are in the history in any case.
        let _ = self.thread.join();
        std::mem::take(&mut *self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

pub(crate) fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
