//! Observes the routes and series of a `failover-statusd` that is fed a recording of `failover watch`.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::build::Build;

const ROUTES: [&str; 13] = [
    "/",
    "/style.css",
    "/script.js",
    "/icon.svg",
    "/metrics",
    "/livez",
    "/readyz",
    "/readyz?verbose",
    "/api/v1/status",
    "/api/v1/events",
    "/resource/r0/serving",
    "/resource/r0/standby",
    "/resource/absent/serving",
];

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn describe(build: &Build, recording: &str) -> BTreeSet<String> {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("watch.sock")).unwrap();
    let recording = recording.to_owned();
    // Repeats the recording, which would otherwise go stale, until the daemon is killed.
    std::thread::spawn(move || {
        let (mut feed, _) = listener.accept().unwrap();
        while feed.write_all(recording.as_bytes()).is_ok() {
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    let daemon = Command::new(build.bin.join("failover-statusd"))
        .args([
            "--listen=127.0.0.1:0",
            "--socket=watch.sock",
            "--notify=absent.toml",
        ])
        .current_dir(dir.path())
        .stderr(Stdio::piped())
        .spawn();
    let mut daemon = KillOnDrop(daemon.unwrap());
    let mut log = BufReader::new(daemon.0.stderr.take().unwrap()).lines();
    let greeting = log.next().unwrap().unwrap();
    let address = greeting.split('/').nth(2).unwrap();
    testkit::wait_until("statusd to accept the recording", || {
        request(address, "HEAD", "/api/v1/status").starts_with("HTTP/1.1 200")
    });

    let mut lines = BTreeSet::new();
    for route in ROUTES {
        let head = request(address, "HEAD", route);
        let status = head.split(' ').nth(1).unwrap();
        let media = head
            .lines()
            .find_map(|line| line.strip_prefix("content-type: "));
        lines.insert(format!("route {route} {status} {}", media.unwrap()));
    }
    lines.extend(series(&request(address, "GET", "/metrics")));
    lines
}

/// The names and labels in Prometheus text, except for the version and histogram buckets.
pub(crate) fn series(text: &str) -> impl Iterator<Item = String> {
    text.lines()
        .filter(|line| line.starts_with("ha_failover_"))
        .filter(|line| !line.contains("_build_info{") && !line.contains("_bucket{"))
        .map(|line| format!("series {}", line.rsplit_once(' ').unwrap().0))
}

fn request(address: &str, method: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(testkit::DEADLINE)).unwrap();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}
