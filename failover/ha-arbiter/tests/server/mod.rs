//! Runs Debian's etcd in processes that end with the test.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Waits for an event that is certain to happen.
pub(crate) fn until(what: &str, mut done: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !done() {
        assert!(
            begun.elapsed() < Duration::from_secs(300),
            "waited in vain: {what}"
        );
        sleep(Duration::from_millis(20));
    }
}

pub(crate) struct Server {
    members: Vec<Option<Child>>,
    commands: Vec<Vec<String>>,
    endpoints: Vec<String>,
    dir: TempDir,
}

impl Server {
    /// Starts a cluster with so many members, and waits until it is ready.
    pub(crate) fn start(members: usize, more: &[&str]) -> Self {
        let server = Self::begin(members, "http", more, tempfile::tempdir().unwrap());
        let ready = |body: &Value| server.post("kv/range", body)["header"].is_object();
        until("etcd is ready", || ready(&json!({"key": "AAAA"})));
        server
    }

    /// Starts a member with TLS that requires a certificate.
    pub(crate) fn start_with_tls(authority: &Authority) -> Self {
        Self::begin_with_tls(authority, tempfile::tempdir().unwrap())
    }

    /// Restarts a single member with TLS, and with its data.
    pub(crate) fn into_tls(mut self, authority: &Authority) -> Self {
        self.kill(0);
        let dir = std::mem::replace(&mut self.dir, tempfile::tempdir().unwrap());
        Self::begin_with_tls(authority, dir)
    }

    fn begin_with_tls(authority: &Authority, dir: TempDir) -> Self {
        let (certificate, key) = certificate(authority);
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let arguments = [
            format!("--cert-file={}", file("cert.pem", &certificate)),
            format!("--key-file={}", file("key.pem", &key)),
            format!("--trusted-ca-file={}", file("ca.pem", &authority.pem)),
            "--client-cert-auth".to_owned(),
        ];
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let server = Self::begin(1, "https", &arguments, dir);
        let address = server.endpoints[0]
            .trim_start_matches("https://")
            .to_owned();
        until("etcd listens", || {
            std::net::TcpStream::connect(&address).is_ok()
        });
        server
    }

    fn begin(members: usize, scheme: &str, more: &[&str], dir: TempDir) -> Self {
        let listeners: Vec<_> = (0..2 * members)
            .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
            .collect();
        let ports: Vec<u16> = listeners
            .iter()
            .map(|port| port.local_addr().unwrap().port())
            .collect();
        drop(listeners);
        let url = |scheme: &str, port: u16| format!("{scheme}://127.0.0.1:{port}");
        let all: Vec<String> = (0..members)
            .map(|i| format!("m{i}={}", url("http", ports[members + i])))
            .collect();
        let command = |i: usize| {
            let (client, peer) = (url(scheme, ports[i]), url("http", ports[members + i]));
            let mut arguments = vec![
                format!("--name=m{i}"),
                format!("--data-dir={}", dir.path().join(format!("m{i}")).display()),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster={}", all.join(",")),
                format!("--initial-cluster-token={}", dir.path().display()),
                "--heartbeat-interval=100".to_owned(),
                "--election-timeout=1000".to_owned(),
                "--logger=zap".to_owned(),
                "--log-level=error".to_owned(),
            ];
            arguments.extend(more.iter().map(|&argument| argument.to_owned()));
            arguments
        };
        let mut server = Server {
            members: (0..members).map(|_| None).collect(),
            commands: (0..members).map(command).collect(),
            endpoints: ports[..members]
                .iter()
                .map(|&port| url(scheme, port))
                .collect(),
            dir,
        };
        for member in 0..members {
            server.restart(member);
        }
        server
    }

    /// Adds a learner to a cluster of one member.
    pub(crate) fn add_learner(&mut self) {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [client, peer] = listeners.map(|port| format!("http://{}", port.local_addr().unwrap()));
        let member = json!({"peerURLs": [peer], "isLearner": true});
        until("the learner is added", || {
            self.post("cluster/member/add", &member)["member"].is_object()
        });
        let mut command = self.commands[0].clone();
        for argument in &mut command {
            let (flag, value) = argument.split_once('=').unwrap();
            *argument = match flag {
                "--name" | "--data-dir" => format!("{flag}={value}-learner"),
                "--initial-cluster" => format!("{flag}={value},m0-learner={peer}"),
                _ if flag.ends_with("client-urls") => format!("{flag}={client}"),
                _ if flag.ends_with("peer-urls") => format!("{flag}={peer}"),
                _ => continue,
            };
        }
        command.push("--initial-cluster-state=existing".to_owned());
        self.commands.push(command);
        self.endpoints.push(client);
        self.members.push(None);
        self.restart(1);
        until("the learner refuses reads", || {
            self.post_to(1, "kv/range", &json!({"key": "AAAA"}))
                .to_string()
                .contains("learner")
        });
    }

    /// Enables authentication, with the user `agent` who may use the default prefix.
    pub(crate) fn enable_auth(&self) {
        let range = json!({"permType": "READWRITE", "key": "L2hhLWZhaWxvdmVyLw==", "range_end": "L2hhLWZhaWxvdmVyMA=="});
        let users = ["root", "agent"].into_iter().flat_map(|name| {
            [
                ("auth/user/add", json!({"name": name, "password": "secret"})),
                ("auth/role/add", json!({"name": name})),
                ("auth/user/grant", json!({"user": name, "role": name})),
            ]
        });
        let rest = [
            ("auth/role/grant", json!({"name": "agent", "perm": range})),
            ("auth/enable", json!({})),
        ];
        for (path, body) in users.chain(rest) {
            let answer = self.post(path, &body);
            assert!(answer["header"].is_object(), "{path}: {answer}");
        }
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.endpoints.clone()
    }

    /// The leader.
    pub(crate) fn leader(&self) -> usize {
        let leads = |member: &usize| {
            let status = self.post_to(*member, "maintenance/status", &json!({}));
            status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
        };
        let mut leader = None;
        until("one leads", || {
            leader = (0..self.members.len()).find(leads);
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Sends a request to the first member, without the crate.
    pub(crate) fn post(&self, path: &str, body: &Value) -> Value {
        self.post_to(0, path, body)
    }

    fn post_to(&self, member: usize, path: &str, body: &Value) -> Value {
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(Duration::from_secs(10)));
        let answer = config
            .build()
            .new_agent()
            .post(format!("{}/v3/{path}", self.endpoints[member]))
            .send(body.to_string());
        let text = answer.and_then(|mut answer| answer.body_mut().read_to_string());
        text.ok()
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    }

    /// Starts a member with its existing data.
    pub(crate) fn restart(&mut self, member: usize) {
        // It ends with the thread that started it, for whatever reason.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(program())
            .args(&self.commands[member])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        self.members[member] = Some(child);
    }

    pub(crate) fn kill(&mut self, member: usize) {
        if let Some(mut child) = self.members[member].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    fn signal(&self, member: usize, signal: &str) {
        let id = self.members[member].as_ref().unwrap().id().to_string();
        assert!(
            Command::new("kill")
                .args([signal, &id])
                .status()
                .unwrap()
                .success()
        );
    }

    /// Returns when it has stopped: one thread gets the signal, and the others work on until that one has had a processor.
    pub(crate) fn hang(&self, member: usize) {
        self.signal(member, "-STOP");
        let id = self.members[member].as_ref().unwrap().id();
        until("all threads have stopped", || {
            let mut threads = fs::read_dir(format!("/proc/{id}/task")).unwrap();
            threads.all(|thread| {
                let status = fs::read_to_string(thread.unwrap().path().join("status"));
                status.is_ok_and(|status| status.contains("State:\tT"))
            })
        });
    }

    pub(crate) fn go_on(&self, member: usize) {
        self.signal(member, "-CONT");
    }

    /// Copies the data of the first member, which must not be running.
    pub(crate) fn back_up(&self) {
        copy(&self.dir.path().join("m0"), &self.dir.path().join("backup"));
    }

    pub(crate) fn restore(&self) {
        fs::remove_dir_all(self.dir.path().join("m0")).unwrap();
        copy(&self.dir.path().join("backup"), &self.dir.path().join("m0"));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for member in 0..self.members.len() {
            self.kill(member);
        }
    }
}

fn run(command: &mut Command) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {said}");
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-r").arg(from).arg(to));
}

/// The etcd that `ETCD` names; else that of this host, or Debian's package, unpacked without installing it.
fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        if let Some(path) = std::env::var_os("ETCD") {
            return path.into();
        }
        let root = uml_lab::unpack_packages(["etcd-server"]).unwrap();
        root.join("usr/bin/etcd")
    })
}

/// The certificate authority.
pub(crate) struct Authority {
    pub(crate) pem: String,
    issuer: Issuer<'static, KeyPair>,
}

pub(crate) fn authority() -> Authority {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Authority {
        pem: params.self_signed(&key).unwrap().pem(),
        issuer: Issuer::new(params, key),
    }
}

/// A certificate for this host, and its key. etcd's gateway uses its own
/// certificate for etcd, and takes no name from it.
pub(crate) fn certificate(authority: &Authority) -> (String, String) {
    certificate_named(authority, DistinguishedName::new())
}

pub(crate) fn certificate_named(
    authority: &Authority,
    name: DistinguishedName,
) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name = name;
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = params.signed_by(&key, &authority.issuer).unwrap();
    (certificate.pem(), key.serialize_pem())
}
