//! The program as browsers, Prometheus and load balancers meet it.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::states;

/// The program, and what it takes for `failover watch`.
struct Daemon {
    child: Child,
    address: String,
    feed: UnixListener,
    _dir: tempfile::TempDir,
}

struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Daemon {
    fn start() -> Self {
        Self::listen("127.0.0.1:0")
    }

    fn listen(address: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("watch.sock");
        let feed = UnixListener::bind(&socket).unwrap();
        let built = env!("CARGO_BIN_EXE_failover-statusd");
        let program = std::env::var_os("STATUSD").unwrap_or(built.into());
        let mut child = Command::new(program)
            .args(["--listen", address, "--host", "status.example"])
            .arg("--socket")
            .arg(&socket)
            .arg("--notify")
            .arg(dir.path().join("none.toml"))
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = BufReader::new(child.stderr.take().unwrap());
        let mut line = String::new();
        said.read_line(&mut line).unwrap();
        std::thread::spawn(move || std::io::copy(&mut said, &mut std::io::sink()));
        let address = line.split("http://").nth(1).unwrap();
        Daemon {
            child,
            address: address.trim_end().trim_end_matches('/').to_owned(),
            feed,
            _dir: dir,
        }
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(&self.address).unwrap()
    }

    fn request(&self, first: &str, host: &str) -> Answer {
        let mut stream = self.connect();
        let text = format!("{first} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        stream.write_all(text.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        Answer {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            head: head.to_ascii_lowercase(),
            body: body.to_owned(),
        }
    }

    fn get(&self, path: &str) -> Answer {
        self.request(&format!("GET {path}"), "localhost:9964")
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn until(what: &str, mut done: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !done() {
        let waited = begun.elapsed();
        assert!(waited < Duration::from_secs(120), "waited in vain: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn tell(stream: &mut UnixStream, state: &str) {
    let line = format!("{}\n", json!(states::state(state)));
    stream.write_all(line.as_bytes()).unwrap();
}

/// The next event of a stream: its id, its name, its data.
fn event(stream: &mut BufReader<TcpStream>) -> (String, String, String) {
    let (mut id, mut name) = (String::new(), String::new());
    loop {
        let mut line = String::new();
        assert!(
            stream.read_line(&mut line).unwrap() > 0,
            "the stream has ended"
        );
        if let Some(value) = line.strip_prefix("id: ") {
            id = value.trim_end().to_owned();
        } else if let Some(value) = line.strip_prefix("event: ") {
            name = value.trim_end().to_owned();
        } else if let Some(value) = line.strip_prefix("data: ") {
            return (id, name, value.trim_end().to_owned());
        }
    }
}

#[test]
fn http_endpoints_answer_according_to_the_state_of_the_feed() {
    let daemon = Daemon::start();
    // It runs, and knows nothing.
    assert_eq!(daemon.get("/livez").status, 200);
    let ready = daemon.get("/readyz");
    assert!(
        ready.status == 503 && ready.body.starts_with("state: "),
        "{}",
        ready.body
    );
    assert_eq!(daemon.get("/api/v1/status").status, 503);
    assert_eq!(daemon.get("/resource/r0/serving").status, 503);
    assert_eq!(daemon.get("/").status, 200);

    let (mut feed, _) = daemon.feed.accept().unwrap();
    tell(&mut feed, "well");
    until("it knows", || daemon.get("/readyz").status == 200);
    let page = daemon.get("/");
    assert!(page.body.contains("r0 is active on node1"), "{}", page.body);
    assert!(page.head.contains("default-src 'none'"), "{}", page.head);
    assert!(
        daemon
            .get("/metrics")
            .body
            .contains("ha_failover_serving{resource=\"r0\"} 1\n")
    );
    let status: Value = serde_json::from_str(&daemon.get("/api/v1/status").body).unwrap();
    assert_eq!(
        (&status["schema"], &status["node"]),
        (&1.into(), &"node1".into())
    );
    for file in ["/style.css", "/script.js", "/icon.svg?well"] {
        assert_eq!(daemon.get(file).status, 200, "{file}");
    }
    // For load balancers.
    assert_eq!(daemon.get("/resource/r0/serving").status, 200);
    assert_eq!(daemon.get("/resource/r0/standby").status, 503);
    assert_eq!(daemon.get("/resource/r9/serving").status, 404);
    let paths = [
        "/api/v1/status",
        "/resource/r0/serving",
        "/resource/r0/standby",
        "/resource/r9/serving",
    ];
    let bodies = paths.map(|path| serde_json::from_str::<Value>(&daemon.get(path).body).unwrap());
    testkit::schema::assert_fit(include_str!("../schema/failover-statusd.json"), &bodies);
    assert!(bodies[1]["serving"] == true && bodies[2]["standby"] == false);
    let head = daemon.request("HEAD /resource/r0/serving", "localhost");
    assert_eq!((head.status, head.body.as_str()), (200, ""));
    for (path, status) in [
        ("/resource/r0/serving", 200),
        ("/resource/r0/standby", 503),
        ("/resource/r9/serving", 404),
        ("/api/v1/events", 200),
    ] {
        let answer = daemon.request(&format!("OPTIONS {path}"), "localhost");
        assert_eq!(answer.status, status, "{path}");
    }
    // Nothing can be changed, and no foreign page gets an answer.
    assert_eq!(daemon.request("POST /", "localhost").status, 405);
    assert_eq!(daemon.get("/etc/passwd").status, 404);
    for (host, status) in [
        ("evil.example", 421),
        ("evil.example:9964", 421),
        ("status.example", 200),
        ("127.0.0.1:9964", 200),
        ("[::1]:9964", 200),
        ("LOCALHOST", 200),
    ] {
        assert_eq!(daemon.request("GET /", host).status, status, "{host}");
    }
    tell(&mut feed, "read-only");
    until("the state arrives", || {
        daemon
            .get("/metrics")
            .body
            .contains("store_read_only{resource=\"r0\"} 1")
    });
    assert_eq!(daemon.get("/resource/r0/serving").status, 503);
    // What is no HTTP ends that connection only.
    daemon.connect().write_all(b"\0\xff\r\n\r\n").unwrap();
    assert_eq!(daemon.get("/livez").status, 200);
}

#[test]
fn event_stream_sends_a_snapshot_and_then_only_changes() {
    let daemon = Daemon::start();
    let (mut feed, _) = daemon.feed.accept().unwrap();
    tell(&mut feed, "well");
    until("it knows", || daemon.get("/readyz").status == 200);
    let open = |last: &str| {
        let mut stream = daemon.connect();
        let text = format!("GET /api/v1/events HTTP/1.1\r\nhost: localhost\r\n{last}\r\n");
        stream.write_all(text.as_bytes()).unwrap();
        BufReader::new(stream)
    };
    let mut stream = open("");
    let (id, name, data) = event(&mut stream);
    assert_eq!(name, "snapshot");
    let document: Value = serde_json::from_str(&data).unwrap();
    assert_eq!(document["stores"][0]["overview"]["resource"], "r0");
    // The same picture once more is no news.
    tell(&mut feed, "well");
    tell(&mut feed, "nobody-serves");
    let (next, name, data) = event(&mut stream);
    assert!(
        name == "change" && data.contains(r#""verdict":"nobody-serves""#),
        "{name}: {data}"
    );
    assert_ne!(id, next);
    // Who has it already is told what comes after it.
    let mut again = open(&format!("last-event-id: {next}\r\n"));
    tell(&mut feed, "split-brain");
    assert!(event(&mut again).2.contains(r#""verdict":"split-brain""#));

    // Somebody who takes nothing delays nobody, and what hangs at once is bounded.
    let idle: Vec<_> = (0..100).map(|_| daemon.connect()).collect();
    let mut streams: Vec<_> = (0..70).map(|_| open("")).collect();
    // An accepted stream never ends, so only its status line is read.
    let statuses = streams.iter_mut().map(|it| it.lines().next().unwrap());
    let refused = statuses.filter(|line| line.as_ref().unwrap().contains(" 503 "));
    assert_eq!(refused.count(), 2 + 70 - 64);
    assert_eq!(daemon.get("/metrics").status, 200);
    drop((idle, streams));

    // `failover watch` ends and comes back.
    drop(feed);
    let (mut feed, _) = daemon.feed.accept().unwrap();
    tell(&mut feed, "well");
    until("it has heard", || {
        daemon.get("/resource/r0/serving").status == 200
    });
}

#[test]
fn idle_connections_and_huge_requests_block_no_health_check() {
    let daemon = Daemon::start();
    let mut idle = Vec::new();
    for _ in 0..6 {
        idle.extend((0..50).map(|_| daemon.connect()));
        assert_eq!(daemon.get("/livez").status, 200);
    }
    // The oldest made room. Had the server waited for timeouts, it would have closed the others too.
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
    idle[100].write_all(b"GET /livez HTTP/1.0\r\n\r\n").unwrap();
    assert_eq!(idle[100].read(&mut [0]).unwrap(), 1);

    let mut request = b"GET / HTTP/1.0\r\nx: ".chain(std::io::repeat(b'a').take(64 << 20));
    assert!(std::io::copy(&mut request, &mut daemon.connect()).is_err());
    assert_eq!(daemon.get("/livez").status, 200);
}

#[test]
fn repeated_scrapes_leak_neither_descriptors_nor_memory() {
    let daemon = Daemon::start();
    let (mut feed, _) = daemon.feed.accept().unwrap();
    tell(&mut feed, "many");
    until("it knows", || daemon.get("/readyz").status == 200);
    let proc = format!("/proc/{}", daemon.child.id());
    let descriptors = || std::fs::read_dir(format!("{proc}/fd")).unwrap().count();
    let memory = || -> u64 {
        let status = std::fs::read_to_string(format!("{proc}/status")).unwrap();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    };
    for _ in 0..200 {
        daemon.get("/metrics");
    }
    let before = (descriptors(), memory());
    for _ in 0..1000 {
        assert_eq!(daemon.get("/metrics").status, 200);
    }
    until("connections are closed", || descriptors() <= before.0);
    let grown = memory().saturating_sub(before.1);
    assert!(grown < 2048, "{grown} KiB more after 1000 scrapes");
}

/// Prints how long a scrape takes. `STATUSD` may name an optimised build of the program.
#[test]
#[ignore = "deep: a measurement"]
fn deep_scrape_of_a_hundred_stores_has_metrics_for_each_store() {
    let mut all = states::state("calm");
    all.stores = vec![all.stores[0].clone(); 100];
    for (n, store) in all.stores.iter_mut().enumerate() {
        store.overview.resource = format!("r{n}");
    }
    let daemon = Daemon::start();
    let (mut feed, _) = daemon.feed.accept().unwrap();
    let line = format!("{}\n", json!(all));
    // As `failover watch` does, until the daemon ends: an old picture does not count.
    std::thread::spawn(move || {
        while feed.write_all(line.as_bytes()).is_ok() {
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    until("it knows", || daemon.get("/readyz").status == 200);
    let mut times = [(); 21].map(|()| {
        let begun = Instant::now();
        let body = daemon.get("/metrics").body;
        let took = begun.elapsed();
        assert_eq!(body.matches("\nha_failover_serving{").count(), 100);
        (took, body.lines().count())
    });
    times.sort_unstable();
    println!("median {:.1?}, {} lines", times[10].0, times[10].1);
}

/// A browser that a program drives.
struct Browser {
    driver: Child,
    session: String,
}

impl Browser {
    fn start() -> Self {
        let mut driver = Command::new("chromedriver")
            .arg("--port=0")
            .stdout(Stdio::piped())
            .spawn()
            .expect("Debian's package chromium-driver is needed");
        let mut said = BufReader::new(driver.stdout.take().unwrap()).lines();
        let port = said
            .find_map(|line| {
                let line = line.unwrap();
                let port = line.split("started successfully on port ").nth(1)?;
                Some(port.trim_end_matches('.').to_owned())
            })
            .unwrap();
        std::thread::spawn(move || said.for_each(drop));
        let mut browser = Browser {
            driver,
            session: format!("http://127.0.0.1:{port}/session"),
        };
        // What a browser does by itself is not wanted here; its sandbox does not work for root.
        let mut arguments = vec![
            "--headless=new",
            "--disable-background-networking",
            "--disable-sync",
        ];
        if is_root() {
            arguments.push("--no-sandbox");
        }
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": arguments},
            "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let session = browser.post("", &wanted);
        let id = session["sessionId"].as_str().unwrap();
        browser.session = format!("{}/{id}", browser.session);
        browser
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let agent = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .build()
            .new_agent();
        let answer = agent
            .post(format!("{}{path}", self.session))
            .send(body.to_string());
        let text = answer.unwrap().body_mut().read_to_string().unwrap();
        let answer: Value = serde_json::from_str(&text).unwrap();
        assert!(answer["value"]["error"].is_null(), "{path}: {text}");
        answer["value"].clone()
    }

    fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": []}))
    }

    fn emulate(&self, width: u32, scheme: &str) {
        let screen =
            json!({"width": width, "height": 720, "deviceScaleFactor": 1, "mobile": false});
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        for (command, params) in [
            ("Emulation.setDeviceMetricsOverride", screen),
            ("Emulation.setEmulatedMedia", media),
        ] {
            self.post(
                "/goog/cdp/execute",
                &json!({"cmd": command, "params": params}),
            );
        }
    }

    /// Waits until the page itself shows a text, and keeps a picture of it in `target`.
    fn shows(&self, text: &str, picture: &str) {
        until(text, || {
            let all = self.run("return document.title + document.body.innerText");
            all.as_str().unwrap().contains(text)
        });
        let width = self.run("return document.documentElement.scrollWidth <= window.innerWidth");
        assert_eq!(width, true, "{picture} is wider than the window");
        let png = ureq::get(format!("{}/screenshot", self.session))
            .call()
            .unwrap();
        let png: Value = serde_json::from_reader(png.into_body().into_reader()).unwrap();
        let file = format!("{}/page-{picture}.png.base64", env!("CARGO_TARGET_TMPDIR"));
        std::fs::write(file, png["value"].as_str().unwrap()).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = ureq::delete(&self.session).call();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|of| std::os::unix::fs::MetadataExt::uid(&of) == 0)
}

#[test]
#[ignore = "deep: a real browser"]
fn deep_browser_shows_each_state_without_a_reload() {
    let mut daemon = Daemon::start();
    let (mut feed, _) = daemon.feed.accept().unwrap();
    tell(&mut feed, "well");
    let browser = Browser::start();
    let address = daemon.address.clone();
    browser.post("/url", &json!({"url": format!("http://{address}/")}));
    // Without a reload: the page follows by itself.
    browser.run("window.mark = 1");
    for (state, text) in [
        ("well", "r0 is active on node1"),
        ("resync", "70 %"),
        ("nobody-serves", "NO ACTIVE NODE"),
        ("split-brain", "SPLIT BRAIN of r0"),
        ("cannot-tell", "unknown"),
        ("hangs", "no status from this node"),
        ("three-nodes", "node3"),
        ("many", " attention"),
    ] {
        tell(&mut feed, state);
        browser.shows(text, state);
    }
    for (state, mut picture) in states::states() {
        let mark = format!("this is {state}.");
        picture.events.push(mark.clone());
        feed.write_all(format!("{}\n", json!(picture)).as_bytes())
            .unwrap();
        // The event log is collapsed.
        until(&mark, || {
            let all = browser.run("return document.body.textContent");
            all.as_str().unwrap().contains(&mark)
        });
        let headline = match (&picture.trouble, &picture.stores[..]) {
            (Some(_), _) => "Cluster state unknown".into(),
            (None, [store]) => store.overview.headline(),
            (None, []) => "Waiting".into(),
            (None, _) => "stores".into(),
        };
        for (device, width, scheme) in [("phone", 360, "dark"), ("desktop", 1000, "light")] {
            browser.emulate(width, scheme);
            browser.shows(&headline, &format!("{state}-{device}"));
        }
    }
    // The program is started again, on the same port.
    drop((feed, daemon));
    browser.shows("has lost its connection", "lost");
    daemon = Daemon::listen(&address);
    let (mut feed, _) = daemon.feed.accept().unwrap();
    tell(&mut feed, "split-brain");
    browser.shows("SPLIT BRAIN of r0", "back");
    until("the warning goes", || {
        browser.run("return document.getElementById('lost').hidden") == true
    });
    assert_eq!(browser.run("return window.mark"), 1);
    let log = browser.post("/se/log", &json!({"type": "browser"}));
    let lines = log.as_array().unwrap().iter();
    // That nobody answered for a while is no fault of the page.
    let faults: Vec<_> = lines
        .filter(|l| !l["message"].as_str().unwrap().contains("ERR_"))
        .collect();
    assert!(faults.is_empty(), "{faults:#?}");
}
