//! `failover`, the operator's program: parses the command line, and prints the events of [`ha_failover::operate`].
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod agent;
mod boot;
mod cli;
mod drill;
mod help;
mod init;
mod ocf;
mod output;
mod snapshots;
mod watch;

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Instant;

use clap::FromArgMatches;
use ha_failover::disarmed::Mode;
use ha_failover::operate::{self, GroupOptions, Guard, Standing};
use ha_failover::status::{Overview, rank, survey, with_warnings, worst};
use ha_failover::{
    Armed, Attestation, Cluster, Code, Error, Event, GroupRequest, NewContainer, Request, Status,
    Suppose, Takeover, What,
};
use serde_json::{Value, json};
use tools::exit;
use tools::picture::Picture;

use cli::{
    Cli, Command, Create, Disarm, GroupCommand, OnOff, PeerPlacement, PlanCommand, RequestCommand,
    Risks,
};
use output::Output;

fn main() -> ExitCode {
    if let Some(action) = ocf::asked() {
        return ocf::run(&action).into();
    }
    let asked =
        tools::asked_by_packages(&help::command, &tools::man::PAGES, &tools::complete::names);
    if let Some(ended) = asked {
        return ended;
    }
    // What a package asks before it goes.
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_some_and(|a| a == "--may-be-removed") {
        let placement = Path::new(ha_failover::placement::DEFAULT_PATH);
        return match arguments.next() {
            Some(package) if package == "ocf" => ocf::may_be_removed(placement),
            Some(_) => agent::may_be_removed(placement),
            None => init::may_be_removed(placement),
        }
        .into();
    }
    let matches = help::command().try_get_matches();
    let cli = match matches.and_then(|m| Cli::from_arg_matches(&m)) {
        Ok(cli) => cli,
        Err(e) if e.kind() == clap::error::ErrorKind::DisplayVersion => {
            let text = tools::version("failover");
            return tools::answer("failover", &text, exit::DONE).into();
        }
        // Asked for: help.
        Err(e) if !e.use_stderr() => {
            let _ = e.print();
            return ExitCode::from(exit::DONE);
        }
        Err(e) => {
            let arguments: Vec<_> = std::env::args_os().collect();
            let _ = write!(std::io::stderr(), "{}", cli::complaint(e, &arguments));
            return ExitCode::from(exit::USAGE);
        }
    };
    let waits = Output::new(cli.json, None);
    // It handles the terminal and waits for nothing itself.
    if let Command::Watch(watch) = &cli.command {
        let status = watched(&cli, watch).unwrap_or_else(|e| waits.error(&e));
        return ExitCode::from(status);
    }
    let status = operate::in_child(&mut |word| waits.word(word), |guard| {
        let output = Output::new(cli.json, cli.die_at.clone());
        run(&cli, guard, output).unwrap_or_else(|e| waits.error(&e))
    });
    let queries = matches!(cli.command, Command::Status { .. } | Command::ServePeer);
    if queries && ha_failover::preflight::take_unfinished() {
        // If this fails, a later query starts the test again.
        let _ = check_in_background(&cli);
    }
    ExitCode::from(status)
}

/// Repeats the preflight checks in a detached process, which waits for a slow fence device and caches the result.
fn check_in_background(cli: &Cli) -> std::io::Result<()> {
    std::process::Command::new(std::env::current_exe()?)
        .arg("--placement")
        .arg(absolute(&cli.placement))
        .args(cli.node.iter().flat_map(|node| ["--node", node]))
        .args(["init", "--check"])
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .map(drop)
}

type Result<T> = ha_failover::Result<T>;

fn watched(cli: &Cli, watch: &cli::Watch) -> Result<u8> {
    let looks = match &watch.replay {
        Some(file) => watch::replay(file, watch.once)?,
        None => {
            let cluster = cluster(cli, &Guard::default())?;
            let facts = watch.socket.is_some() || !cli.json;
            ha_failover::watch::watch(cluster, watch.resource.clone(), facts)
        }
    };
    leave_directory();
    watch::run(cli, watch, looks)
}

fn cluster(cli: &Cli, guard: &Guard) -> Result<Cluster> {
    let cluster = match only_looks_or_stops(&cli.command) {
        Some(only) => Cluster::load_to_stop(&cli.placement, only)?,
        None => Cluster::load(&cli.placement)?,
    };
    tools::allow_files(cluster.placement());
    let mut cluster = cluster.guarded(guard).because(cli.reason.clone());
    if let Some(node) = &cli.node {
        cluster = cluster.named(node);
    }
    cluster = tools::with_own_helper(cluster);
    Ok(match output::dies_inside(cli.die_at.as_deref()) {
        Some(hook) => cluster.at_points(hook),
        None => cluster,
    })
}

/// Whether a command only reads, or only stops a running service, and for which resource if it has one: such a command
/// does not need a usable placement file.
fn only_looks_or_stops(command: &Command) -> Option<Option<&str>> {
    let stops = |command: &RequestCommand| {
        matches!(
            command,
            RequestCommand::Stop { .. }
                | RequestCommand::Release { .. }
                | RequestCommand::Down { .. }
        )
    };
    match command {
        Command::Status { resource, .. } | Command::Watch(cli::Watch { resource, .. }) => {
            Some(resource.as_deref())
        }
        Command::Snapshots { resource, .. }
        | Command::Space { resource }
        | Command::History { resource, .. }
        | Command::WaitSync { resource, .. } => Some(Some(resource)),
        Command::Shutdown { .. } => Some(None),
        Command::Plan {
            request: PlanCommand::Request(command),
            ..
        }
        | Command::Request(command)
            if stops(command) =>
        {
            Some(Some(command.resource()))
        }
        _ => None,
    }
}

fn run(cli: &Cli, guard: &Guard, mut output: Output) -> Result<u8> {
    if std::env::var_os(tools::INSIDE_HANDLER).is_some() {
        return Err(Error::new(
            ha_failover::ErrorKind::Usage,
            "called from a handler of DRBD: DRBD waits for the handler, and this command would wait for DRBD",
        )
        .remedy("start it separately, for example with `systemd-run --no-block failover ...`"));
    }
    match &cli.command {
        Command::PeerKey { key } => return peer_key(key, &output),
        Command::Explain { code } => return explain(code, &output),
        Command::Init(init) if !init.check => return init::write(&cli.placement, init, &output),
        _ => {}
    }
    tools::journal::FAILOVER.begin();
    let cluster = cluster(cli, guard);
    if let Command::Status {
        resource,
        here,
        nagios: true,
    } = &cli.command
    {
        let seen = cluster.and_then(|cluster| in_a_line(&cluster, resource.as_deref(), *here));
        return Ok(nagios(seen, &output));
    }
    let cluster = cluster?;
    match &cli.command {
        Command::Status { resource, here, .. } => {
            show_status(&cluster, resource.as_deref(), *here, &output)
        }
        Command::Drill(what) => drill::run(&cluster, what, &mut output.of_nodes()),
        Command::Switch { what, svg } => {
            let svg = svg.as_deref().map(absolute);
            leave_directory();
            if let Some(from) = what.away_from(cluster.name()) {
                let mut output = output.of_several();
                let mut tell = |e: &Event| output.event(e);
                let report = operate::switch_from(&cluster, from, &mut tell)?;
                return Ok(output.group(&report));
            }
            let resource = what.resource.as_deref().unwrap_or_default();
            let mut output = output.of_nodes();
            let (begun, mut picture) = (Instant::now(), Picture::default());
            let mut tell = |e: &Event| {
                picture.hears(drill::millis(begun), &e.to_json());
                output.event(e);
            };
            let report = operate::switch(&cluster, resource, what.to.as_deref(), &mut tell)?;
            if let Some(path) = svg {
                picture.title = format!("{resource} moves");
                drill::draw_or_complain(&picture, &path);
            }
            Ok(report.outcome.exit())
        }
        Command::TakeoverAll { lost, risks } => {
            leave_directory();
            let takeover = takeover_of(risks)?;
            let mut output = output.of_several();
            let mut tell = |e: &Event| output.event(e);
            let report = operate::takeover_all(&cluster, lost, &takeover, &mut tell)?;
            Ok(output.group(&report))
        }
        Command::Why { resource, of } => {
            let node = of.as_deref().unwrap_or(cluster.name());
            let told = agent::says(cluster.placement().resource(resource)?, cluster.name());
            if let Some(told) = told.filter(|_| node == cluster.name()) {
                output.say(&agent::line(resource, &told));
            }
            let standing = operate::why(&cluster, resource, Some(node))?;
            let serves = standing == Standing::Serves;
            let findings = match standing {
                Standing::CannotServe(refusal) => refusal.findings,
                Standing::Serves | Standing::CouldServe => Vec::new(),
            };
            output.json(
                &json!({"resource": resource, "node": node, "serves": serves, "findings": findings}),
            );
            output.say(&match (serves, findings.is_empty()) {
                (true, _) => format!("{node} serves {resource}"),
                (false, true) => format!("{node} could serve {resource} now"),
                (false, false) => format!("{node} could not serve {resource} now:"),
            });
            for finding in &findings {
                output.say(&format!("  {finding}"));
            }
            Ok(if findings.is_empty() {
                exit::DONE
            } else {
                exit::REFUSED
            })
        }
        Command::History { resource, svg } => {
            let all = cluster.node(resource)?.history()?;
            if let Some(path) = svg {
                let picture = Picture::of_past(cluster.name(), resource, &all);
                let picture = picture.ok_or_else(|| {
                    let text = format!(
                        "{} has not started or stopped a container of {resource}: there is nothing to draw",
                        cluster.name()
                    );
                    Error::new(ha_failover::ErrorKind::Usage, text)
                        .remedy("each node draws what it did itself: try another one")
                })?;
                drill::draw(&picture, path)?;
            }
            if all.is_empty() {
                output.say(&format!(
                    "{} has done nothing with {resource} yet; each node keeps its own history",
                    cluster.name()
                ));
            }
            output.json(&json!({"resource": resource, "node": cluster.name(), "operations": all}));
            for past in &all {
                output.say(&past.to_string());
            }
            Ok(exit::DONE)
        }
        Command::PeerKey { .. } | Command::Explain { .. } | Command::Watch(_) => Ok(exit::DONE),
        Command::Init(_) => init::check(&cluster, &output),
        Command::Maintenance { of, state } => {
            leave_directory();
            let reason = match (state, &cli.reason) {
                (OnOff::Off, _) => None,
                (OnOff::On, Some(reason)) => Some(reason.as_str()),
                (OnOff::On, None) => {
                    let text = format!(
                        "`maintenance {of} on` needs a reason, for those who find {of} empty"
                    );
                    return Err(Error::new(ha_failover::ErrorKind::Usage, text)
                        .remedy("add who wants it and why: `--reason \"Ann: new disks\"`"));
                }
            };
            let mut output = output.of_several();
            let mut tell = |e: &Event| output.event(e);
            let report = operate::maintenance(&cluster, of, reason, &mut tell)?;
            match reason {
                Some(_) if report.exit() != exit::DONE => {}
                Some(_) => output.say(&format!(
                    "no resource is started on {of} until `failover maintenance {of} off`"
                )),
                None => output.say(&format!(
                    "{of} may serve again; nothing moves back automatically"
                )),
            }
            Ok(output.group(&report))
        }
        Command::Disarm { mode } => {
            let text = cli.reason.as_deref().ok_or_else(|| {
                let text = "`disarm` needs a reason, for those who wait for the agent meanwhile";
                Error::new(ha_failover::ErrorKind::Usage, text)
                    .remedy("add who wants it and why: `--reason \"Ann: a new switch\"`")
            })?;
            let (mode, then) = match mode {
                Disarm::Freeze => (Mode::Freeze, "nothing is taken over, moved or restarted"),
                Disarm::Ignore => (Mode::Ignore, "people decide"),
            };
            ha_failover::agent::disarm(&cluster, Some((mode, &Attestation::new(text)?)))?;
            output.json(&json!({"disarmed": mode, "reason": text}));
            output.say(&format!("{then} until `failover arm`"));
            Ok(exit::DONE)
        }
        Command::Arm => {
            ha_failover::agent::disarm(&cluster, None)?;
            output.json(&json!({"disarmed": null}));
            output.say("failover-agent decides again");
            Ok(exit::DONE)
        }
        Command::Resume { resource } => {
            ha_failover::agent::resume(resource)?;
            output.json(&json!({"resumed": resource}));
            output.say(&format!("failover-agent tries {resource} again"));
            Ok(exit::DONE)
        }
        Command::ServePeer => Ok(operate::serve_peer(
            &cluster,
            std::io::stdin(),
            std::io::stdout(),
        )),
        Command::Plan { request, what_if } => {
            let suppose = what_if.as_deref().map(Suppose::parse).transpose()?;
            plan(&cluster, request, &suppose.unwrap_or_default(), output)
        }
        Command::Group(command) => {
            let (request, options) = group_of(command);
            leave_directory();
            let mut output = output.of_several();
            let report = operate::group(&cluster, &request, &options, &mut |e: &Event| {
                output.event(e)
            })?;
            Ok(output.group(&report))
        }
        Command::Boot { .. } | Command::Shutdown { .. } => {
            boot::run(&cluster, &cli.command, output)
        }
        Command::Snapshots {
            resource,
            container,
        } => snapshots::list(cluster.node(resource)?, container.as_deref(), &output),
        Command::Space { resource } => snapshots::space(cluster.node(resource)?, &output),
        Command::Request(command) => {
            let request = request_of(&cluster, command)?;
            leave_directory();
            let report = operate::run(&cluster, command.resource(), &request, &mut |e: &Event| {
                output.event(e);
            })?;
            Ok(report.outcome.exit())
        }
        Command::WaitSync { resource, deadline } => {
            let report = operate::wait_sync(&cluster, resource, *deadline, &mut |e: &Event| {
                output.event(e);
            })?;
            output.say("in sync: nothing is missing on this node");
            Ok(report.outcome.exit())
        }
        Command::CreateContainer(what) => {
            let Create { resource, name, .. } = what;
            let (new, deadline) = (new_container(what), what.deadline);
            let mut tell = |e: &Event| output.event(e);
            let report = operate::create_container(&cluster, resource, &new, deadline, &mut tell)?;
            let lxcpath = cluster.placement().resource(resource)?.lxcpath.display();
            output.say(&format!("container {name} was created in {lxcpath}"));
            Ok(report.outcome.exit())
        }
    }
}

/// Prints what a command would do, or why it would be refused.
fn plan(
    cluster: &Cluster,
    request: &PlanCommand,
    suppose: &[Suppose],
    mut output: Output,
) -> Result<u8> {
    let supposes = matches!(
        request,
        PlanCommand::Request(_) | PlanCommand::TakeoverAll { .. }
    );
    if !suppose.is_empty() && !supposes {
        let text = "`--what-if` works only with commands for one resource on this node, and with `takeover-all`";
        return Err(Error::new(ha_failover::ErrorKind::Usage, text)
            .remedy("for example `failover plan --what-if node1=lost takeover r0`"));
    }
    match request {
        PlanCommand::Maintenance {
            of,
            state: OnOff::On,
        } => Ok(tell_all(operate::plan_switch_from(cluster, of)?, output)),
        PlanCommand::Maintenance { of, .. } => {
            output.say(&format!("lets {of} serve again; moves nothing"));
            Ok(exit::DONE)
        }
        PlanCommand::TakeoverAll { lost, risks } => {
            let takeover = takeover_of(risks)?;
            let plans = operate::plan_takeover_all(cluster, lost, &takeover, suppose)?;
            Ok(tell_all(plans, output))
        }
        PlanCommand::Boot { resources } => {
            Ok(tell_all(operate::plan_boot(cluster, resources)?, output))
        }
        PlanCommand::Shutdown { resources } => Ok(tell_all(
            operate::plan_shutdown(cluster, resources)?,
            output,
        )),
        PlanCommand::CreateContainer(what) => {
            let Create { resource, name, .. } = what;
            operate::plan_create_container(cluster, resource, &new_container(what))?;
            let lxcpath = cluster.placement().resource(resource)?.lxcpath.display();
            let text = format!(
                "plan: create container {name} in {lxcpath} from {}",
                what.rootfs.display()
            );
            output.json(&json!({"event": "plan", "resource": resource, "text": text}));
            output.say(&text);
            Ok(exit::DONE)
        }
        PlanCommand::Switch(what) => {
            if let Some(from) = what.away_from(cluster.name()) {
                return Ok(tell_all(operate::plan_switch_from(cluster, from)?, output));
            }
            let resource = what.resource.as_deref().unwrap_or_default();
            let planned = operate::plan_switch(cluster, resource, what.to.as_deref())?;
            output.event(&planned);
            Ok(if planned.complains() {
                exit::REFUSED
            } else {
                exit::DONE
            })
        }
        PlanCommand::Request(command) => {
            let resource = command.resource();
            let request = request_of(cluster, command)?;
            let planned = operate::plan(cluster, resource, &request, suppose)?;
            let (what, status) = match planned {
                Ok(plan) => (What::Planned(plan.into()), exit::DONE),
                Err(refusal) => (What::Refused(refusal), exit::REFUSED),
            };
            output.event(&Event::new(cluster.name(), Some(resource), what));
            Ok(status)
        }
        PlanCommand::Group(command) => {
            let (request, options) = group_of(command);
            let (events, status) = match operate::plan_group(cluster, &request, &options)? {
                Ok(plan) => (vec![What::GroupPlanned(plan.into())], exit::DONE),
                Err(refusals) => {
                    let all = refusals.into_iter().map(What::Refused);
                    (all.collect(), exit::REFUSED)
                }
            };
            for what in events {
                output.event(&Event::new(cluster.name(), None, what));
            }
            Ok(status)
        }
    }
}

fn new_container(what: &Create) -> NewContainer {
    NewContainer::new(&what.name, &absolute(&what.rootfs), &absolute(&what.config))
}

/// Prints the plans for several resources. The exit status says whether one of them is refused.
fn tell_all(plans: Vec<Event>, output: Output) -> u8 {
    let mut output = output.of_several();
    for event in &plans {
        output.event(event);
    }
    if plans.iter().any(Event::complains) {
        exit::REFUSED
    } else {
        exit::DONE
    }
}

fn explain(text: &str, output: &Output) -> Result<u8> {
    let Some(code) = Code::ALL.iter().find(|c| c.as_str() == text) else {
        let all: Vec<_> = Code::ALL.iter().map(|c| c.as_str()).collect();
        let what = format!("there is no code `{text}`");
        return Err(Error::new(ha_failover::ErrorKind::Usage, what)
            .remedy(format!("the codes are: {}", all.join(", "))));
    };
    output.json(&json!({"code": code, "meaning": code.meaning()}));
    output.say(&format!(
        "{code}: {}\nThe complete message names the object and a remedy. `failover why RESOURCE NODE` shows it again.",
        code.meaning()
    ));
    Ok(exit::DONE)
}

/// The line for root's authorized_keys: with this key only this program can run.
fn peer_key(key: &Path, output: &Output) -> Result<u8> {
    let wrong = |what: &str| {
        let text = format!("{}: {what}", key.display());
        Error::new(ha_failover::ErrorKind::Usage, text)
            .remedy("name the public key of root on the other node, e.g. /root/.ssh/id_ed25519.pub, copied here")
    };
    let text = std::fs::read_to_string(key).map_err(|e| wrong("cannot be read").caused_by(e))?;
    let mut lines = text.lines().filter(|l| !l.trim().is_empty());
    let public = |l: &&str| {
        let kind = l.split(' ').next().unwrap_or_default();
        ["ssh-", "ecdsa-", "sk-"]
            .iter()
            .any(|k| kind.starts_with(k))
    };
    let (Some(line), None) = (lines.next().filter(public), lines.next()) else {
        return Err(wrong("is not a public key"));
    };
    let program = std::env::current_exe().unwrap_or_else(|_| "/usr/sbin/failover".into());
    let line = format!(
        "restrict,command=\"{} serve-peer\" {line}",
        program.display()
    );
    output.json(&json!({"line": line}));
    output.say(&line);
    Ok(exit::DONE)
}

/// If the shell's current directory is in the store, this process would prevent unmounting it.
fn leave_directory() {
    let _ = std::env::set_current_dir("/");
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn show_status(cluster: &Cluster, only: Option<&str>, here: bool, output: &Output) -> Result<u8> {
    let resources = cluster.placement().resources.iter();
    let shown = resources
        .filter(|r| only.is_none_or(|name| r.name == name) && r.nodes.contains_key(cluster.name()));
    if !here
        && shown
            .flat_map(|r| r.nodes.values())
            .any(|n| n.ssh.is_some())
    {
        let (here, all) = survey(cluster, only)?;
        return show_everywhere(cluster, only, &here, all, output);
    }
    let all = with_warnings(cluster, only)?;
    let worst = worst(&all);
    let exit = worst.map_or(exit::DONE, |v| v.exit);
    let resources = all.iter().map(|one| {
        output.say(&one.to_string());
        with_agent(one, one.to_json(), output)
    });
    let resources: Vec<_> = resources.collect();
    output.json(&json!({
        "node": cluster.name(),
        "placement": cluster.path(),
        "verdict": worst.map(|v| &v.word),
        "exit": exit,
        "resources": resources,
    }));
    Ok(exit)
}

/// The exit status and the sentence of the resource with the most serious problem.
fn in_a_line(cluster: &Cluster, only: Option<&str>, here: bool) -> Result<(u8, String)> {
    if here {
        let all = with_warnings(cluster, only)?;
        let worst = worst(&all);
        return Ok(worst.map_or((exit::DONE, String::new()), |v| {
            (v.exit, with_reasons(&v.says, &v.degraded))
        }));
    }
    let (_, all) = survey(cluster, only)?;
    // For its clients a service that cannot write is as good as none.
    let judged = all.into_iter().map(|of| match of.writes_are_held() {
        true => (exit::NOBODY_SERVES, of),
        false => (of.exit, of),
    });
    let worst = judged.max_by_key(|(exit, _)| rank(*exit));
    Ok(worst.map_or((exit::DONE, String::new()), |(exit, of)| {
        (exit, with_reasons(&of.summary, &of.degraded))
    }))
}

fn with_reasons(says: &str, reasons: &[String]) -> String {
    format!("{says} {}", reasons.join(". "))
        .trim_end()
        .to_owned()
}

fn nagios(seen: Result<(u8, String)>, output: &Output) -> u8 {
    let (exit, text) = seen.unwrap_or_else(|e| (exit::ERROR, e.chain()));
    let (word, status) = match exit {
        exit::DONE => ("OK", 0),
        exit::DEGRADED => ("WARNING", 1),
        exit::ERROR => ("UNKNOWN", 3),
        _ => ("CRITICAL", 2),
    };
    // What follows a `|` would be numbers.
    let text = text.replace('|', "/").replace('\n', " ");
    output.say(&format!("FAILOVER {word}: {text}"));
    status
}

/// Says what the agent of this node does about a resource, if one is to decide about it.
fn with_agent(status: &Status, mut value: Value, output: &Output) -> Value {
    if let Some(told) = agent::says(&status.resource, &status.facts.node) {
        output.say(&agent::line(&status.resource.name, &told));
        value["agent"] = told;
    }
    value
}

/// Shows the state on all nodes; for a single resource also the facts of this node.
fn show_everywhere(
    cluster: &Cluster,
    only: Option<&str>,
    here: &[Status],
    all: Vec<Overview>,
    output: &Output,
) -> Result<u8> {
    let worst = all.iter().max_by_key(|o| rank(o.exit));
    let exit = worst.map_or(exit::DONE, |o| o.exit);
    for one in &all {
        output.say(&one.to_string());
    }
    if let (Some(_), Some(one)) = (only, here.first()) {
        output.say(&format!("as {} sees it: {one}", cluster.name()));
    }
    let resources = here.iter().zip(&all).map(|(status, overview)| {
        let mut value = with_agent(status, status.to_json(), output);
        value["everywhere"] = json!(overview);
        value
    });
    output.json(&json!({
        "node": cluster.name(),
        "placement": cluster.path(),
        "verdict": worst.map(|o| &o.verdict),
        "exit": exit,
        "resources": resources.collect::<Vec<_>>(),
    }));
    Ok(exit)
}

fn group_of(command: &GroupCommand) -> (GroupRequest, GroupOptions) {
    let mut options = GroupOptions::default();
    let request = match command {
        GroupCommand::Evacuate {
            empty,
            alone,
            peer_placement,
        } => {
            options.alone = *alone;
            options.peer_placement = peer_placement.as_deref().map(absolute);
            GroupRequest::evacuate(empty)
        }
        GroupCommand::Balance {
            take,
            give,
            alone,
            peer_placement,
        } => {
            (options.take, options.give, options.alone) = (*take, *give, *alone);
            options.peer_placement = peer_placement.as_deref().map(absolute);
            GroupRequest::Balance
        }
    };
    (request, options)
}

/// Turns the command line into a request.
fn request_of(cluster: &Cluster, command: &RequestCommand) -> Result<Request> {
    Ok(match command {
        RequestCommand::Partition { erase, .. } => Request::partition(attestation(erase.as_ref())?),
        RequestCommand::WipeMetadata { erase, .. } => {
            Request::wipe_metadata(attestation(erase.as_ref())?)
        }
        RequestCommand::Adopt { .. } => Request::Adopt,
        RequestCommand::HandBack { .. } => Request::HandBack,
        RequestCommand::Grow {
            peer_offers,
            wait_sync,
            ..
        } => Request::grow(*peer_offers, *wait_sync),
        RequestCommand::ResolveSplitBrain {
            victim,
            keep,
            accept,
            ..
        } => {
            let keep = keep.as_deref().map(absolute);
            Request::resolve_split_brain(victim, keep, Attestation::new(accept)?)
        }
        RequestCommand::Snapshot {
            container, name, ..
        } => match name {
            Some(name) => Request::snapshot(container, name),
            None => Request::snapshot(container, &snapshots::name_of_now()),
        },
        RequestCommand::RestoreSnapshot {
            container,
            name,
            into,
            ..
        } => Request::restore_snapshot(container, name, into),
        RequestCommand::DeleteSnapshot {
            container, name, ..
        } => Request::delete_snapshot(container, name),
        RequestCommand::Prepare { .. } => Request::Prepare,
        RequestCommand::Up { .. } => Request::Up,
        RequestCommand::Down { .. } => Request::Down,
        RequestCommand::Initialize { wait_sync, .. } => Request::initialize(*wait_sync),
        RequestCommand::Start { .. } => Request::Start,
        RequestCommand::Stop {
            fail_held_writes, ..
        } => match attestation(fail_held_writes.as_ref())? {
            Some(accept) => Request::stop_failing_writes(accept),
            None => Request::Stop,
        },
        RequestCommand::Release {
            to, peer, alone, ..
        } => {
            let armed = if *alone {
                Armed::Alone
            } else {
                Armed::NotAsked
            };
            let peer = peer_digest(cluster, command.resource(), peer)?;
            Request::release(to.as_deref(), peer, armed)
        }
        RequestCommand::Resync { accept, .. } => Request::resync(Attestation::new(accept)?),
        RequestCommand::Reload { .. } => Request::Reload,
        RequestCommand::Restart { container, .. } => Request::restart(container),
        RequestCommand::Handover { peer, .. } => {
            Request::handover(peer_digest(cluster, command.resource(), peer)?)
        }
        RequestCommand::Takeover { risks, .. } => Request::Takeover(takeover_of(risks)?),
    })
}

fn attestation(text: Option<&String>) -> Result<Option<Attestation>> {
    text.map(|text| Attestation::new(text)).transpose()
}

fn takeover_of(risks: &Risks) -> Result<Takeover> {
    let mut takeover = Takeover::default();
    takeover.attest = attestation(risks.attest.as_ref())?;
    takeover.declare_data_current = attestation(risks.declare_data_current.as_ref())?;
    takeover.promote_unfenced = attestation(risks.promote_unfenced.as_ref())?;
    Ok(takeover)
}

fn peer_digest(cluster: &Cluster, resource: &str, peer: &PeerPlacement) -> Result<Option<String>> {
    match &peer.peer_placement {
        None => Ok(peer.peer_placement_digest.clone()),
        Some(path) => cluster.same_placement(resource, path).map(Some),
    }
}
