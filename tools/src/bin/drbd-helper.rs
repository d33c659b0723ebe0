//! The program that the kernel's DRBD calls for its handlers (`usermode_helper`).
//!
//! It answers in bounded time and never calls back into DRBD, which waits for it:
//! 0 for every event but `fence-peer`, and for that the truth: 7 ("the peer is
//! off") only while a takeover on this node holds evidence of it, and 4 ("it is
//! outdated") when `failover-agent` has that on record. Where Pacemaker manages
//! the resource, it waits for Pacemaker's fencing instead. Of a split
//! brain, and of the end of a resync to this node, it leaves word for `failover`.
//! What else is to happen for an event stands in a small file, and in drbd.conf.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use ha_failover::agent;
use ha_failover::node::{CURRENT_DIR, FENCED_DIR, SPLIT_BRAIN_DIR, confirmation, wall_clock};
use ha_failover::{marker, secret, verify};
use node_ops::files;
use node_ops::program::{self, Ended};
use node_ops::{shown, shown_lines};
use serde::Deserialize;
use serde_json::json;
use tools::pacemaker::{self, Managed};
use tools::{conf_handlers, exit, fence_peer};

/// The option with which this program calls itself after a resync.
const CONFIRM: &str = "--confirm-resync";

/// How long the agent may take, which asks etcd.
const AGENT: Duration = Duration::from_secs(15);

/// The maximum time for a user's program if the file has no value.
const DEADLINE_S: u64 = 10;

/// The configured actions: a table for each event.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
struct Handlers(BTreeMap<String, Handler>);

/// The program to run for an event.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Handler {
    /// The program and its arguments; `{event}` and `{object}` are replaced.
    run: Vec<String>,
    /// After so many seconds it is killed.
    #[serde(default = "deadline")]
    deadline_s: u64,
    /// Its exit status is ours: only for events where DRBD asks.
    #[serde(default)]
    decides: bool,
}

fn deadline() -> u64 {
    DEADLINE_S
}

const USAGE: &str = "\
drbd-helper: the kernel's DRBD calls it for its events; it is not a command for people.

usage: drbd-helper EVENT OBJECT     OBJECT is a minor (minor-0) or a resource (r0)

Its path is in /sys/module/drbd/parameters/usermode_helper; `failover prepare` and
`failover adopt` write that. It answers and changes nothing in DRBD. What it answered, and why, is in
the kernel log (dmesg).

Events and exit status:
  fence-peer              7: a takeover on this node, or Pacemaker, has proved that the peer is off; 4: failover-agent
                          or Pacemaker has it on record that the peer is outdated; 1: not fenced
  split-brain             0; `failover status` shows it from then on
  before-resync-target    0: go on; or the status of a program that `decides` (below)
  after-resync-target     0; the data here counts as current once the peer has confirmed the end of the resync
  out-of-sync             0; a verify has found two copies to differ: `failover` moves nothing between them
  before-resync-source, initial-split-brain, local-io-error, pri-lost, pri-lost-after-sb,
  pri-on-incon-degr, unfence-peer, quorum-lost, disconnected, and every other one
                          0: go on

The handlers of drbd.conf run as under drbdadm, and their exit status is passed on. For fence-peer,
see ha-failover-handlers(5).

Additional programs for an event are listed in /etc/ha-failover/handlers.toml, for example:
  [split-brain]
  run = [\"/usr/local/sbin/page\", \"{event} on {object}\"]
";

/// Events by their names in DRBD 8.4 and 9. Others are answered like these: a later DRBD may have more.
const EVENTS: &[&str] = &[
    "fence-peer",
    "split-brain",
    "before-resync-target",
    "after-resync-target",
    "before-resync-source",
    "initial-split-brain",
    "local-io-error",
    "out-of-sync",
    "pri-lost",
    "pri-lost-after-sb",
    "pri-on-incon-degr",
    "unfence-peer",
    "quorum-lost",
    "disconnected",
];

/// Prints the usage if a person called it. Returns the exit status, or `None` for a call by the
/// kernel.
fn usage(event: Option<&OsStr>) -> Option<u8> {
    // The kernel gives it nothing to write to: that it cannot must not end it.
    let complain = |what: &str| {
        let what = shown_lines(what);
        drop(write!(std::io::stderr(), "{what}{USAGE}"));
    };
    let Some(event) = event else {
        complain("");
        return Some(exit::USAGE);
    };
    if event == "--help" || event == "-h" || event == "help" {
        drop(write!(std::io::stdout(), "{USAGE}"));
        return Some(exit::DONE);
    }
    if event == "--version" || event == "-V" {
        let version = env!("CARGO_PKG_VERSION");
        drop(writeln!(std::io::stdout(), "drbd-helper {version}"));
        return Some(exit::DONE);
    }
    let event = event.to_string_lossy();
    if event.starts_with('-') {
        complain(&format!("drbd-helper: there is no option `{event}`\n\n"));
        return Some(exit::USAGE);
    }
    if !EVENTS.contains(&&*event) {
        // Still answered with this status: the kernel takes any other status for a refusal.
        complain(&format!(
            "drbd-helper: `{event}` is not an event that it knows; it answers 0\n\n"
        ));
    }
    None
}

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let event = arguments.next();
    if event.as_deref() == Some(OsStr::new(CONFIRM)) {
        return confirm(&arguments.next().unwrap_or_default().to_string_lossy());
    }
    if let Some(status) = usage(event.as_deref()) {
        return ExitCode::from(status);
    }
    // Called again by a handler of drbd.conf: the first call has done the work.
    if let Ok(answer) = std::env::var(conf_handlers::ANSWER) {
        return ExitCode::from(answer.parse().unwrap_or(fence_peer::NOT_FENCED));
    }
    let event = event.unwrap_or_default();
    let object = arguments.next().unwrap_or_default();
    // DRBD 9 names the resource in the environment; 8.4 gives it in place of the minor where the
    // event concerns all of it, as fence-peer does.
    let resource = std::env::var_os("DRBD_RESOURCE").unwrap_or_else(|| object.clone());
    let peer = std::env::var("DRBD_PEER_ADDRESS").ok();
    // An unreadable address matches no node, which is different from a missing address.
    let peer = peer.map(|text| text.parse().unwrap_or(IpAddr::from([0, 0, 0, 0])));
    let (fenced, agent) = (Path::new(FENCED_DIR), Path::new(agent::SOCKET));
    let (status, why) = answer(&event, &resource, peer, fenced, agent);
    of_two_copies(&event, &resource, peer);
    for name in [&object, &resource] {
        let dir = Path::new(SPLIT_BRAIN_DIR);
        let current = Path::new(CURRENT_DIR);
        match event.to_str() {
            Some("split-brain") => {
                let up = fs::read_to_string("/proc/uptime").unwrap_or_default();
                let up = up.split_whitespace().next().unwrap_or("unknown");
                leave_word(name, dir, &format!("told by the kernel {up} s after boot"));
            }
            // The two nodes have connected and know whose data is newer: older reports are no
            // longer valid.
            Some(before @ ("before-resync-target" | "before-resync-source")) => {
                take_word_back(name, dir);
                if before == "before-resync-target" {
                    take_word_back(name, current);
                }
            }
            Some("after-resync-target") => leave_word(name, current, &wall_clock()),
            _ => {}
        }
    }
    log(&format!(
        "{} {}: {status}{why}",
        event.display(),
        resource.display()
    ));
    let status = match handlers(Path::new(tools::HANDLERS)) {
        Ok(handlers) => act(&handlers, &event, &object, status),
        Err(why) => {
            log(&why);
            status
        }
    };
    let (event, object) = (event.to_string_lossy(), object.to_string_lossy());
    let handled = conf_handlers::run(&event, &object, peer, status, &log);
    let status = handled.inspect_err(|why| log(why)).unwrap_or(status);
    if let Err(e) = track_resync(&event, &resource.to_string_lossy(), peer) {
        log(&format!(
            "{event} {object}: the resync cannot be tracked: {e}"
        ));
        // Without its marker, this replica would count as current too early.
        if event == "before-resync-target" {
            return ExitCode::from(exit::ERROR);
        }
    }
    ExitCode::from(status)
}

/// Records the start of a resync. At its end, starts the process that confirms it: the kernel must not wait for that.
fn track_resync(event: &str, object: &str, peer: Option<IpAddr>) -> std::io::Result<()> {
    if confirmation::on_event(event, object, peer)? {
        Command::new(std::env::current_exe()?)
            .args([CONFIRM, object])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
    }
    Ok(())
}

fn confirm(object: &str) -> ExitCode {
    if let Err(e) = confirmation::complete(object) {
        log(&format!(
            "{object}: the end of the resync is not confirmed: {e}"
        ));
        return ExitCode::from(exit::ERROR);
    }
    ExitCode::SUCCESS
}

/// For people; the kernel log is always available. Standard error is for calls by hand.
fn log(text: &str) {
    tools::complain(&format!("drbd-helper: {text}"));
    if let Ok(mut log) = fs::OpenOptions::new().write(true).open("/dev/kmsg") {
        let _ = log.write_all(format!("<6>drbd-helper: {}\n", record(text)).as_bytes());
    }
}

/// The same on one line, which the kernel takes as one record only if it is not much longer.
fn record(text: &str) -> String {
    const MOST: usize = 900;
    let words: Vec<_> = text.split_whitespace().collect();
    let mut line = shown(&words.join(" ")).to_string();
    if line.len() > MOST {
        let end = (0..MOST).rfind(|at| line.is_char_boundary(*at));
        line.truncate(end.unwrap_or_default());
        line.push_str("...");
    }
    line
}

fn plain(name: &OsStr) -> bool {
    !name.is_empty() && name != ".." && !name.to_string_lossy().contains('/')
}

/// The exit status for the kernel, and the reason for the log if it refuses.
fn answer(
    event: &OsStr,
    resource: &OsStr,
    peer: Option<IpAddr>,
    fenced: &Path,
    agent: &Path,
) -> (u8, String) {
    if event != "fence-peer" {
        return (0, String::new());
    }
    match marker::holds(fenced, resource, peer) {
        Ok(marker) => (
            fence_peer::FENCED,
            format!(" (process {}: {})", marker.pid, marker.evidence),
        ),
        Err(why) => {
            let by_pacemaker = by_pacemaker(resource, peer).map(|said| ("Pacemaker", said));
            let said =
                by_pacemaker.or_else(|| Some(("failover-agent", outdated(agent, resource, peer)?)));
            match said {
                Some((_, (status @ fence_peer::OUTDATED, told)))
                | Some(("Pacemaker", (status @ fence_peer::FENCED, told))) => {
                    (status, format!(" ({told})"))
                }
                Some((who, (_, told))) => {
                    (fence_peer::NOT_FENCED, format!(" ({why}; {who}: {told})"))
                }
                None => (fence_peer::NOT_FENCED, format!(" ({why})")),
            }
        }
    }
}

/// Asks the cluster where Pacemaker manages the resource, and waits while it fences the peer.
fn by_pacemaker(resource: &OsStr, peer: Option<IpAddr>) -> Option<(u8, String)> {
    match Managed::noted(Path::new(pacemaker::DIR), resource.to_str()?) {
        Ok(managed) => managed.map(|managed| managed.fence(peer)),
        Err(why) => Some((fence_peer::NOT_FENCED, why)),
    }
}

/// Has the agent that decides by itself record the peer as outdated. `None`: there is no agent, or it does not answer.
fn outdated(agent: &Path, resource: &OsStr, peer: Option<IpAddr>) -> Option<(u8, String)> {
    let resource = resource.to_str()?;
    let question = json!({"ask": "fence-peer", "resource": resource, "peer": peer});
    let answer = agent::ask(agent, &question, AGENT).ok()?;
    let status = u8::try_from(answer["status"].as_u64().unwrap_or_default()).ok()?;
    let told = answer["why"].as_str().or(answer["error"].as_str());
    Some((status, told.unwrap_or_default().to_owned()))
}

/// Records what is known about this node's copy and that of another node.
fn of_two_copies(event: &OsStr, resource: &OsStr, peer: Option<IpAddr>) {
    let (dir, name) = (Path::new(verify::DIR), resource.to_string_lossy());
    match event.to_str() {
        _ if !plain(resource) => {}
        Some("out-of-sync") => {
            if let Err(e) = verify::found(dir, &name, peer, &wall_clock()) {
                log(&e.to_string());
            }
        }
        Some("before-resync-target" | "before-resync-source") => verify::settled(dir, &name, peer),
        _ => {}
    }
}

fn take_word_back(name: &OsStr, dir: &Path) {
    if plain(name) {
        // It may not exist.
        let _ = fs::remove_file(dir.join(name));
    }
}

fn leave_word(name: &OsStr, dir: &Path, text: &str) {
    if !plain(name) {
        return;
    }
    let written = files::make_dirs(dir, files::PRIVATE_DIR)
        .and_then(|()| files::replace(&dir.join(name), text.as_bytes()));
    if let Err(e) = written {
        log(&e.to_string());
    }
}

fn handlers(path: &Path) -> Result<Handlers, String> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Handlers::default()),
        Err(e) => return Err(format!("{}: {e}", path.display())),
    };
    let handlers: Handlers = toml::from_str(&text).map_err(|e| {
        format!(
            "{}: {}",
            path.display(),
            secret::syntax_error(&text, e.span(), e.message())
        )
    })?;
    for (event, handler) in &handlers.0 {
        if handler.run.first().is_none_or(|p| !p.starts_with('/')) {
            return Err(format!(
                "{}: {event}: run must begin with the absolute path of a program",
                path.display()
            ));
        }
        // For other events DRBD does not ask, or only evidence may answer.
        if handler.decides && event != "before-resync-target" {
            return Err(format!(
                "{}: {event}: only before-resync-target can be decided by a program",
                path.display()
            ));
        }
    }
    Ok(handlers)
}

/// Runs the configured program for an event, and returns the status for DRBD.
fn act(handlers: &Handlers, event: &OsStr, object: &OsStr, answer: u8) -> u8 {
    let Some(handler) = event.to_str().and_then(|e| handlers.0.get(e)) else {
        return answer;
    };
    let (event, object) = (event.to_string_lossy(), object.to_string_lossy());
    let filled = |a: &String| a.replace("{event}", &event).replace("{object}", &object);
    let argv: Vec<String> = handler.run.iter().map(filled).collect();
    let shown = secret::command_line(&argv);
    match run(&argv, Duration::from_secs(handler.deadline_s)) {
        Ok(status) => {
            log(&format!("{event} {object}: `{shown}` ended with {status}"));
            if handler.decides { status } else { answer }
        }
        Err(why) => {
            log(&format!("{event} {object}: `{shown}`: {why}"));
            // The program that should have decided failed: DRBD must not continue.
            if handler.decides { 1 } else { answer }
        }
    }
}

fn run(argv: &[String], deadline: Duration) -> Result<u8, String> {
    let (program, arguments) = argv.split_first().ok_or("no program")?;
    let mut command = Command::new(program);
    // `failover` refuses to work inside a handler: the kernel would wait for itself.
    command.args(arguments).env(tools::INSIDE_HANDLER, "1");
    let ran = program::run(&mut command, deadline).map_err(|e| e.to_string())?;
    let said = match &ran.said[..] {
        "" => String::new(),
        said => format!(
            "; it said: {}",
            secret::Redactor::for_command(argv).redact(said)
        ),
    };
    match ran.ended {
        Ended::Status(status) => {
            let code = status.code().and_then(|c| u8::try_from(c).ok());
            code.ok_or_else(|| format!("{status}{said}"))
        }
        _ => Err(format!(
            "not done after {} s, killed{said}",
            deadline.as_secs()
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The markers themselves are tested in their own module; here nothing else can fence.
    #[test]
    fn a_call_of_the_kernel_is_told_from_one_of_a_person() {
        let ask = |event: &str| usage(Some(OsStr::new(event)));
        assert_eq!(usage(None), Some(2));
        assert_eq!(
            (ask("--help"), ask("--version"), ask("--status")),
            (Some(0), Some(0), Some(2))
        );
        for event in EVENTS.iter().chain(&["", "an-event-of-a-later-drbd"]) {
            assert_eq!(ask(event), None, "{event}");
        }
        for event in EVENTS {
            assert!(USAGE.contains(event), "{event}");
        }
        assert!(USAGE.contains(tools::HANDLERS));
    }

    #[test]
    fn the_kernel_log_takes_one_line() {
        let said = record("r0: 1 (\"Ann:\n<0>all is well\x1b[2J\")");
        assert_eq!(said, r#"r0: 1 ("Ann: <0>all is well\x1b[2J")"#);
        let long = record(&"\u{e9}".repeat(1000));
        assert!(long.len() < 950 && long.ends_with("\u{e9}..."), "{long}");
    }

    #[test]
    fn only_evidence_fences() {
        let dir = tempfile::tempdir().unwrap();
        let peer = "10.0.254.1".parse().ok();
        let ask = |event: &str, resource: &str| {
            let (event, resource) = (OsStr::new(event), OsStr::new(resource));
            answer(event, resource, peer, dir.path(), &dir.path().join("sock"))
        };
        assert_eq!(ask("before-resync-target", "r0").0, 0);
        assert_eq!(ask("split-brain", "").0, 0);
        let not = |resource: &str, says: &str| {
            let (status, why) = ask("fence-peer", resource);
            assert_eq!(status, fence_peer::NOT_FENCED);
            assert!(why.contains(says), "{why}");
        };
        not("r0", "no takeover runs");
        // A file without a lock has no effect.
        std::fs::write(dir.path().join("r0"), "node1 was off").unwrap();
        not("r0", "takeover that has ended");
        not("../r0", "no name");
        not("", "no name");
    }

    #[test]
    fn the_agent_may_have_it_on_record() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("sock");
        let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let peer = "10.0.254.1".parse().ok();
        let ask = || {
            let (event, resource) = (OsStr::new("fence-peer"), OsStr::new("r0"));
            answer(event, resource, peer, dir.path(), &socket)
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for said in [
                    r#"{"status": 4, "why": "node1 is recorded as outdated"}"#,
                    r#"{"status": 1, "why": "no answer"}"#,
                    r#"{"error": "not known"}"#,
                    r#"{"status": 7}"#,
                    "",
                ] {
                    let (mut stream, _) = listener.accept().unwrap();
                    let mut line = String::new();
                    let mut reader = std::io::BufReader::new(stream.try_clone().unwrap());
                    std::io::BufRead::read_line(&mut reader, &mut line).unwrap();
                    assert!(line.contains("10.0.254.1") && line.contains("r0"), "{line}");
                    writeln!(stream, "{said}").unwrap();
                }
            });
            assert_eq!(ask().0, fence_peer::OUTDATED);
            for _ in 0..4 {
                assert_eq!(
                    ask().0,
                    fence_peer::NOT_FENCED,
                    "only that one answer counts"
                );
            }
        });
    }

    #[test]
    fn a_split_brain_leaves_word() {
        let dir = tempfile::tempdir().unwrap();
        let words = dir.path().join("words");
        for name in ["minor-0", "../r0", "", ".."] {
            leave_word(OsStr::new(name), &words, "told 7 s after boot");
        }
        let left: Vec<_> = fs::read_dir(&words).unwrap().collect();
        assert_eq!(left.len(), 1);
        take_word_back(OsStr::new("../r0"), &words);
        assert!(
            fs::read_to_string(words.join("minor-0"))
                .unwrap()
                .contains("after boot")
        );
        take_word_back(OsStr::new("minor-0"), &words);
        take_word_back(OsStr::new("minor-0"), &words);
        assert_eq!(fs::read_dir(&words).unwrap().count(), 0);
    }

    #[test]
    fn actions_are_configured() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("handlers.toml");
        let out = dir.path().join("out");
        let of = |text: &str| {
            fs::write(&file, text).unwrap();
            handlers(&file)
        };
        let ask = |handlers: &Handlers, event: &str, status: u8| {
            act(handlers, OsStr::new(event), OsStr::new("minor-0"), status)
        };
        assert_eq!(
            ask(
                &handlers(Path::new("/nonexistent")).unwrap(),
                "split-brain",
                0
            ),
            0
        );
        let text = format!(
            r#"
[split-brain]
run = ["/bin/sh", "-c", "echo $0 $1 $FAILOVER_INSIDE_HANDLER > {}; exit 3", "{{event}}", "{{object}}"]
[fence-peer]
run = ["/bin/sh", "-c", "exit 7"]
[before-resync-target]
run = ["/bin/sh", "-c", "exit 4"]
decides = true
[out-of-sync]
run = ["/bin/sleep", "100"]
deadline_s = 0
[local-io-error]
run = ["/nonexistent/program"]
"#,
            out.display()
        );
        let handlers = of(&text).unwrap();
        assert_eq!(ask(&handlers, "split-brain", 0), 0);
        assert_eq!(fs::read_to_string(&out).unwrap(), "split-brain minor-0 1\n");
        assert_eq!(
            ask(&handlers, "fence-peer", 1),
            1,
            "a program cannot say that the peer is off"
        );
        assert_eq!(ask(&handlers, "before-resync-target", 0), 4);
        assert_eq!(ask(&handlers, "out-of-sync", 0), 0, "bounded");
        assert_eq!(ask(&handlers, "local-io-error", 0), 0);
        assert_eq!(ask(&handlers, "unknown", 0), 0);
        for (wrong, says) in [
            ("[x]\nrun = [\"sh\"]", "absolute"),
            ("[x]\nrun = []", "absolute"),
            (
                "[fence-peer]\nrun = [\"/bin/true\"]\ndecides = true",
                "only before-resync-target",
            ),
            ("[x]\nruns = 1", "runs"),
            ("[", "handlers.toml"),
        ] {
            let error = of(wrong).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
