//! Notifications from the program to their receivers.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod servers;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use servers::{Request, Server, scripted, until};

fn statusd(dir: &Path, receivers: &str) -> Command {
    fs::write(
        dir.join("notify.toml"),
        format!("after = '1ms'\nbetween = '1ms'\n{receivers}"),
    )
    .unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_failover-statusd"));
    command
        .current_dir(dir)
        .env_clear()
        .args(["--notify=notify.toml", "--socket=feed"]);
    command
}

/// Returns the exit status and the messages.
fn send_test(dir: &Path, receivers: &str) -> (i32, String) {
    let output = statusd(dir, receivers)
        .arg("--test-notification")
        .output()
        .unwrap();
    let messages = String::from_utf8(output.stderr).unwrap();
    eprint!("{messages}");
    (output.status.code().unwrap(), messages)
}

fn webhook(url: &str) -> String {
    format!("[[notify]]\nwebhook = '{url}'\ndeadline = '100s'\n")
}

/// The manual's example of a format, with a local server and token file.
fn example(format: &str, server: &Server, dir: &Path) -> String {
    let page = include_str!("../../../../docs/operations/receivers.md");
    let block = page.split("```").nth(1).unwrap().trim_start_matches("toml");
    let table = block
        .split("\n\n")
        .find(|table| table.contains(format))
        .unwrap();
    let table = table
        .replace("http://alerts.example:9093", &server.url)
        .replace("https://ntfy.example", &server.url)
        .replace("/etc/ha-failover", dir.to_str().unwrap());
    assert!(table.contains(&server.url), "{table}");
    table + "\ndeadline = '100s'\n"
}

struct Daemon {
    server: Server,
    feed: UnixStream,
}

impl Daemon {
    fn start(dir: &Path, receivers: &str) -> Self {
        let feed = UnixListener::bind(dir.join("feed")).unwrap();
        let log = File::create(dir.join("log")).unwrap();
        let server = Server::start(
            statusd(dir, receivers).stderr(log).arg("--listen"),
            "/livez",
        );
        Daemon {
            server,
            feed: feed.accept().unwrap().0,
        }
    }

    /// Reports a state until `done`.
    fn report(&self, state: &str, mut done: impl FnMut() -> bool) {
        let mut snapshot = testkit::states::state(state);
        snapshot.stores[0]
            .overview
            .summary
            .push_str(" <!here>\nforged");
        let line = format!("{}\n", json!(snapshot));
        until(state, || {
            (&self.feed).write_all(line.as_bytes()).unwrap();
            done()
        });
    }

    fn counted_one(&self, outcome: &str, receiver: u8) -> bool {
        let sample =
            format!("notifications_{outcome}_total{{receiver=\"{receiver}:127.0.0.1\"}} 1\n");
        self.server.get("/metrics").unwrap().contains(&sample)
    }
}

#[test]
fn alertmanager_gets_an_alert_for_each_fault_and_resolves_it_after_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, server) = (dir.path(), servers::alertmanager(dir.path()));
    let firing = || {
        let alerts: Vec<Value> =
            serde_json::from_str(&server.get("/api/v2/alerts").unwrap()).unwrap();
        alerts
            .iter()
            .map(|alert| alert["labels"].clone())
            .collect::<Vec<_>>()
    };
    let config =
        example("alertmanager", &server, dir) + "events = ['nobody-serves', 'split-brain']";
    let daemon = Daemon::start(dir, &config);
    for state in ["nobody-serves", "split-brain"] {
        let labels = [json!({
            "alertname": state, "service": "ha-failover", "severity": "critical", "node": "node1", "resource": "r0",
        })];
        daemon.report(state, || firing() == labels);
    }
    daemon.report("well", || firing().is_empty());
    assert_eq!(send_test(dir, &config).0, 0);
    assert_eq!(firing()[0]["alertname"], "test");

    let (status, messages) = send_test(dir, &webhook(&format!("{}/api/v2/alerts", server.url)));
    assert!(status == 1 && messages.contains("400"), "the wrong format");
}

#[test]
fn ntfy_refuses_a_wrong_token_and_with_the_right_one_shows_title_priority_and_text() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, (server, token)) = (dir.path(), servers::ntfy(dir.path()));
    let config = example("ntfy", &server, dir);
    fs::write(dir.join("ntfy.token"), "tk_expired").unwrap();
    let (status, messages) = send_test(dir, &config);
    assert!(status == 1 && messages.contains("401"));

    let daemon = Daemon::start(dir, &config);
    fs::write(dir.join("ntfy.token"), format!("\u{feff}{token}\r\n")).unwrap();
    let published = || server.get("/cluster/json?poll=1").unwrap();
    daemon.report("split-brain", || !published().is_empty());
    let message: Value = serde_json::from_str(&published()).unwrap();
    assert_eq!(message["title"], "r0: split-brain");
    assert_eq!(message["priority"], 5);
    assert!(
        message["message"]
            .as_str()
            .unwrap()
            .starts_with("[critical] node1: ")
    );
}

#[test]
fn redirects_keep_body_and_token_on_the_same_server_only() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    fs::write(&token, "HUSH").unwrap();
    let send = |url: &str| {
        send_test(
            dir.path(),
            &format!("{}token_file = {token:?}", webhook(url)),
        )
    };
    for status in [301, 302, 307, 308] {
        let (url, requests) = scripted(&[&format!("{status} Moved\r\nlocation: /new"), "200 OK"]);
        assert_eq!(send(&url).0, 0);
        let Request { head, body, .. } = requests.try_iter().last().unwrap();
        assert!(
            head.starts_with("POST /new ") && head.contains("Bearer HUSH"),
            "{head}"
        );
        assert!(
            body["event"] == "test" && body["text"].is_string(),
            "{body}"
        );
    }
    let (other, leaked) = scripted(&["200 OK"]);
    for responses in [
        &[format!("302 Found\r\nlocation: {other}/login").as_str()][..],
        &["303 See Other\r\nlocation: /login", "200 OK"],
        &["307 Again\r\nlocation: /"; 7],
        &["404 Not Found"],
    ] {
        let (status, messages) = send(&format!("{}/PRIVATE", scripted(responses).0));
        assert_eq!(status, 1, "{responses:?}");
        assert!(!messages.contains("HUSH") && !messages.contains("PRIVATE"));
    }
    assert!(leaked.try_recv().is_err());
    assert_eq!(send_test(dir.path(), "").0, 1, "no receiver");
}

#[test]
fn deliveries_are_retried_logged_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let (slack, requests) = scripted(&["429 Busy\r\nretry-after: 2", "200 OK"]);
    let mut config = webhook(&slack) + "format = 'slack'\n";
    for responses in [
        &["403 Forbidden"][..],
        &["429 Busy\r\nretry-after: 86400"],
        &["503 Down\r\nretry-after: 0"; 4],
    ] {
        // One attempt too many would succeed.
        config += &webhook(&scripted(&[responses, &["200 OK"]].concat()).0);
    }
    let daemon = Daemon::start(dir.path(), &config);
    daemon.report("split-brain", || {
        daemon.counted_one("delivered", 1) && (2..=4).all(|n| daemon.counted_one("failed", n))
    });
    let [first, second] = [(); 2].map(|()| requests.recv().unwrap());
    assert!(second.at - first.at >= Duration::from_secs(2));
    assert_eq!(second.body.as_object().unwrap().len(), 1);
    assert!(
        second.body["text"]
            .as_str()
            .unwrap()
            .contains("&lt;!here&gt;")
    );
    let log = fs::read_to_string(dir.path().join("log")).unwrap();
    for status in [403, 429, 503] {
        assert!(log.contains(&format!("status {status}")), "{log}");
    }
    assert!(!log.contains("\nforged"), "{log}");
}
