//! Alertmanager, ntfy and a scripted webhook, all on loopback.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// A server process, which is killed on drop.
pub(crate) struct Server {
    child: Child,
    pub(crate) url: String,
}

impl Server {
    /// Appends a free address to `command`, and waits until `probe` is served there.
    pub(crate) fn start(command: &mut Command, probe: &str) -> Self {
        // Nothing else uses this loopback address, so the port stays free.
        let address = TcpListener::bind("127.0.0.99:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let mut server = Server {
            child: command.arg(address.to_string()).spawn().unwrap(),
            url: format!("http://{address}"),
        };
        until(probe, || {
            assert_eq!(server.child.try_wait().unwrap(), None, "{command:?}");
            server.get(probe).is_ok()
        });
        server
    }

    pub(crate) fn get(&self, path: &str) -> Result<String, ureq::Error> {
        let agent = ureq::Agent::config_builder()
            .proxy(None)
            .build()
            .new_agent();
        agent
            .get(format!("{}{path}", self.url))
            .call()?
            .body_mut()
            .read_to_string()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn until(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !done() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn unpacked() -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("receivers");
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/receivers/unpack-servers"
    );
    assert!(Command::new(script).arg(&dir).status().unwrap().success());
    dir.join("root/usr")
}

/// Without clustering, and without anybody to forward alerts to.
pub(crate) fn alertmanager(dir: &Path) -> Server {
    fs::write(
        dir.join("am.yml"),
        "route: {receiver: none}\nreceivers: [{name: none}]\n",
    )
    .unwrap();
    // Debian's build reads its templates from /usr/share, so it gets a private one.
    let script =
        r#"mount --bind "$0/share" /usr/share && exec "$0/bin/prometheus-alertmanager" "$@""#;
    let mut command = Command::new("unshare");
    command
        .current_dir(dir)
        .args(["--map-root-user", "--mount", "sh", "-c", script])
        .arg(unpacked())
        .args([
            "--config.file=am.yml",
            "--storage.path=.",
            "--log.level=error",
        ])
        .args(["--cluster.listen-address=", "--web.listen-address"]);
    Server::start(&mut command, "/api/v2/alerts")
}

/// Without an upstream server. Returns the token that publishing requires.
pub(crate) fn ntfy(dir: &Path) -> (Server, String) {
    let config =
        "auth-file: users.db\nauth-default-access: read-only\nvisitor-request-limit-burst: 10000\n";
    fs::write(dir.join("ntfy.yml"), config).unwrap();
    let (program, libraries) = (
        unpacked().join("bin/ntfy"),
        uml_lab::unpack_packages(["libsqlite3-0"]).unwrap(),
    );
    let libraries = libraries.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    let ntfy = |arguments: &str| {
        let mut command = Command::new(&program);
        command
            .args(arguments.split(' '))
            .current_dir(dir)
            .env_clear();
        command
            .env("NTFY_PASSWORD", "password")
            .env("LD_LIBRARY_PATH", &libraries);
        command
    };
    let server = Server::start(&mut ntfy("serve -c ntfy.yml --listen-http"), "/v1/health");
    assert!(
        ntfy("user -c ntfy.yml add --role=admin ann")
            .status()
            .unwrap()
            .success()
    );
    let output = ntfy("token -c ntfy.yml add ann").output().unwrap();
    let output = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let token = output.split(' ').find(|word| word.starts_with("tk_"));
    (server, token.expect(&output).to_owned())
}

pub(crate) struct Request {
    pub(crate) head: String,
    pub(crate) body: serde_json::Value,
    pub(crate) at: Instant,
}

/// Gives each response, a status with optional headers, to one request, and echoes the request's head.
pub(crate) fn scripted(responses: &[&str]) -> (String, Receiver<Request>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let responses: Vec<_> = responses.iter().map(ToString::to_string).collect();
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for (response, stream) in responses.iter().zip(listener.incoming()) {
            let (mut stream, mut head) = (BufReader::new(stream.unwrap()), String::new());
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let body = stream.by_ref().take(length.unwrap().parse().unwrap());
            let body = serde_json::from_reader(body).unwrap();
            let reply = format!(
                "HTTP/1.1 {response}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{head}",
                head.len()
            );
            let _ = sender.send(Request {
                head,
                body,
                at: Instant::now(),
            });
            stream.get_mut().write_all(reply.as_bytes()).unwrap();
        }
    });
    (url, requests)
}
