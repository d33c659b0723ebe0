//! One ssh login between two programs, as recorded on the server: command line, both streams and exit status.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::build::read;
use crate::schema::type_of;

/// The fields whose values a receiver branches on.
const TAGS: [&str; 11] = [
    "admin_protocol",
    "ask",
    "event",
    "exit",
    "hello",
    "link",
    "outcome",
    "preflight",
    "request",
    "role",
    "schema",
];

/// The fields that depend on the host, on its load, or on earlier operations. The schemas and `watch.json` cover them.
const VOLATILE: [&str; 9] = [
    "agent",
    "conflicts",
    "fence_age_s",
    "findings",
    "liblxc_age_s",
    "managers",
    "rehearsal_age_s",
    "timings",
    "warnings",
];

/// The start of a Btrfs send stream. What follows comes from the kernel.
const STREAM: &[u8] = b"btrfs-stream\0";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Both ends greet. The replies to a request end with the event `end`.
    Peer,
    /// The server greets, and replies to each call with one line.
    Admin,
    /// `backup serve`. The client's first line is a token, which begins each request and marks each reply.
    Serve,
    /// A forwarded `failover`, another remote command of `backup`, or a shell.
    CommandLine,
}

#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) dir: PathBuf,
    pub(crate) command: String,
    pub(crate) input: Vec<u8>,
    pub(crate) output: String,
    pub(crate) status: i32,
}

/// A request and its replies.
pub(crate) struct Exchange {
    pub(crate) request: Value,
    pub(crate) replies: Vec<Value>,
}

impl Session {
    /// The sessions in the numbered subdirectories of `dir`.
    pub(crate) fn all_in(dir: &Path) -> Vec<Session> {
        let dirs = (0..).map(|n| dir.join(n.to_string()));
        let all: Vec<_> = dirs
            .take_while(|dir| dir.exists())
            .map(|dir| Session {
                command: read(dir.join("command")),
                input: std::fs::read(dir.join("input")).unwrap(),
                output: String::from_utf8_lossy(&std::fs::read(dir.join("output")).unwrap()).into(),
                status: read(dir.join("status")).trim().parse().unwrap(),
                dir,
            })
            .collect();
        assert!(!all.is_empty(), "no session in {}", dir.display());
        all
    }

    pub(crate) fn protocol(&self) -> Protocol {
        if self.command.contains("serve-peer") {
            Protocol::Peer
        } else if self.command.contains("serve-admin") {
            Protocol::Admin
        } else if self.command.starts_with("backup serve") {
            Protocol::Serve
        } else {
            Protocol::CommandLine
        }
    }

    /// Whether the server is one of the project's programs. A shell only runs what the client sends.
    pub(crate) fn runs_a_program(&self) -> bool {
        self.command.starts_with("failover ") || self.command.starts_with("backup ")
    }

    fn token(&self) -> String {
        let input = String::from_utf8_lossy(&self.input);
        input.lines().next().unwrap().to_owned()
    }

    pub(crate) fn requests(&self) -> Vec<Value> {
        match self.protocol() {
            Protocol::CommandLine => Vec::new(),
            Protocol::Serve => {
                let input = String::from_utf8_lossy(&self.input);
                let lines = input.lines().filter_map(|line| line.split_once(' '));
                lines.map(|(_, request)| request.into()).collect()
            }
            _ => documents(&String::from_utf8_lossy(&self.input)),
        }
    }

    /// Pairs the requests with the lines after the greeting.
    pub(crate) fn exchanges(&self) -> Vec<Exchange> {
        let peer = self.protocol() == Protocol::Peer;
        let lines = documents(&self.output);
        let lines = lines.get(1..).unwrap_or_default();
        let replies = lines.split_inclusive(|line| !peer || line["event"] == "end");
        let requests = self.requests().into_iter().skip(usize::from(peer));
        requests
            .zip(replies.map(<[Value]>::to_vec))
            .map(|(request, replies)| Exchange { request, replies })
            .collect()
    }

    /// What the server gave to the client.
    pub(crate) fn describe_replies(&self) -> BTreeSet<String> {
        if self.protocol() == Protocol::CommandLine {
            return describe_result(self.status, &self.output);
        }
        if self.protocol() == Protocol::Serve {
            let token = self.token() + " ";
            let replies = self
                .output
                .lines()
                .filter_map(|line| line.strip_prefix(&token));
            // The number and the sizes of the pieces are free.
            let mut words = Vec::from_iter(replies.filter_map(|reply| reply.split(' ').next()));
            words.dedup_by(|one, other| [*one, *other] == ["data"; 2]);
            return BTreeSet::from([format!("replies {}", words.join(" "))]);
        }
        // The exit status depends on how the client disconnected.
        let mut lines = BTreeSet::new();
        if let Some(greeting) = documents(&self.output).first() {
            describe("greeting: ", greeting, &mut lines);
        }
        for exchange in self.exchanges() {
            let label = format!("reply to {}: ", kind(&exchange.request));
            for reply in &exchange.replies {
                describe(&label, reply, &mut lines);
            }
        }
        lines
    }
}

/// The lines that are JSON.
pub(crate) fn documents(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// The name of a peer request or an admin call, or `hello`.
fn kind(request: &Value) -> &str {
    match request {
        Value::Object(fields) if fields.contains_key("hello") => "hello",
        Value::Object(fields) => request["ask"]
            .as_str()
            .unwrap_or_else(|| fields.keys().next().unwrap()),
        name => name.as_str().unwrap(),
    }
}

pub(crate) fn describe_requests(requests: &[Value]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for request in requests {
        describe(&format!("request {}: ", kind(request)), request, &mut lines);
    }
    lines
}

pub(crate) fn describe_result(status: i32, stdout: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::from([format!("exit {status}")]);
    for document in documents(stdout) {
        describe("output: ", &document, &mut lines);
    }
    lines
}

/// Adds the path of each field, its type unless it is null, and the values of [`TAGS`].
fn describe(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    lines.insert(path.trim_end().to_owned());
    if !value.is_null() {
        lines.insert(format!("{} {}", path.trim_end(), type_of(value)));
    }
    for item in value.as_array().into_iter().flatten() {
        describe(&format!("{path}[]"), item, lines);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        if TAGS.contains(&name.as_str()) && !(field.is_null() || field.is_object()) {
            lines.insert(format!("{path} = {field}"));
        }
        if !VOLATILE.contains(&name.as_str()) {
            describe(&path, field, lines);
        }
    }
}

/// A line for a script in the place of `ssh`, which runs a login to the backup host on the node itself. The client marks
/// the replies of that shell with a random token, so a recording cannot answer it.
pub(crate) const LOCAL_BACKUP_LOGIN: &str = r#"case "$*" in *HostKeyAlias=ha-failover-backup*) for last; do :; done; exec sh -c "$last" ;; esac"#;

/// A script that takes the place of `ssh`, and replies as the server of these sessions did.
///
/// It fails on any other command line or kind of request. It keeps its files in `dir`, and the requests in `dir/requests`.
/// It greets with the time `now`.
pub(crate) fn stand_in(sessions: &[Session], dir: &str, now: i64) -> String {
    let mut script = format!("#!/bin/sh\n{LOCAL_BACKUP_LOGIN}\ncd {dir}\n");
    for (n, session) in sessions.iter().enumerate() {
        let body = if matches!(session.protocol(), Protocol::CommandLine | Protocol::Serve) {
            // A repeated command line gives its outputs in their order, and then the last one again.
            if sessions[n + 1..]
                .iter()
                .any(|s| s.command == session.command)
            {
                format!("[ -e used{n} ] || {{ : >used{n}\n{}\n}}", command(session))
            } else {
                command(session)
            }
        } else if sessions[..n].iter().all(|s| s.command != session.command) {
            let same = sessions.iter().filter(|s| s.command == session.command);
            server(session, same.flat_map(Session::exchanges), now)
        } else {
            continue;
        };
        let pattern = quoted(&session.command);
        writeln!(script, "case \"$*\" in *{pattern})\n{body};;\nesac").unwrap();
    }
    script + "echo \"the release had no such command line: $*\" >&2; exit 255\n"
}

fn command(session: &Session) -> String {
    if session.protocol() == Protocol::Serve {
        return backup_server(session);
    }
    let mut windows = session.input.windows(STREAM.len());
    let compare = windows.position(|bytes| bytes == STREAM).map(|at| {
        let released = quoted(&session.dir.join("input").to_string_lossy());
        let length = at + STREAM.len();
        format!("cat >input; cmp -n {length} input {released} >&2 || exit 1\n")
    });
    let (output, status) = (quoted(&session.output), session.status);
    format!(
        "{}printf %s {output}; exit {status}",
        compare.unwrap_or_default()
    )
}

/// Gives the recorded replies in their order, with the client's token.
fn backup_server(session: &Session) -> String {
    let (token, file) = (session.token(), session.dir.join("output"));
    let output = std::fs::read(&file).unwrap();
    let file = quoted(&file.to_string_lossy());
    let last_lines = ["ok", "absent"].map(|word| format!("\n{token} {word}\n"));
    let ends = (0..=output.len()).filter(|&end| {
        last_lines
            .iter()
            .any(|line| output[..end].ends_with(line.as_bytes()))
    });
    let (mut script, mut start) = ("read -r token\n".to_owned(), 1);
    for end in ends {
        writeln!(
            script,
            r#"head -c {end} {file} | tail -c +{start} | LC_ALL=C sed "s/^{token} /$token /"
            read -r _ request || exit 0; echo "\"$request\"" >>requests"#
        )
        .unwrap();
        start = end + 1;
    }
    script + "echo \"the release had no such request: $request\" >&2; exit 1"
}

fn server(first: &Session, exchanges: impl Iterator<Item = Exchange>, now: i64) -> String {
    let mut greeting = documents(&first.output).remove(0);
    // The client compares the clocks.
    if let Some(time) = greeting.get_mut("time") {
        *time = now.into();
    }
    let mut cases = String::new();
    // Since revision 1 of the admin calls, an empty line is a heartbeat.
    if greeting["revision"].as_u64() >= Some(1) {
        cases += "'') ;;\n";
    }
    for Exchange { request, replies } in exchanges {
        let kind = kind(&request);
        let pattern = match first.protocol() {
            Protocol::Peer => format!(r#"*'"ask":"{kind}"'*"#),
            _ => format!(r#"'"{kind}"' | '{{"{kind}":'*"#),
        };
        writeln!(cases, "{pattern}) {};;", print(&replies)).unwrap();
    }
    format!(
        "{}\nwhile read -r line; do\nprintf '%s\\n' \"$line\" >>requests\ncase $line in\n{cases}\
         *'\"hello\":'*) ;;\n*) echo \"the release had no such request: $line\" >&2; exit 1;;\nesac\ndone\nexit 0",
        print(&[greeting])
    )
}

fn print(lines: &[Value]) -> String {
    let words: Vec<_> = lines.iter().map(|line| quoted(&line.to_string())).collect();
    format!("printf '%s\\n' {}", words.join(" "))
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
