//! The client of etcd, against a server on the loopback interface that answers with the lines of the input.
//!
//! A line that starts with `!` has the status 503. Text between `<` and `>` is sent as Base64, so that the fuzzer
//! changes keys and records, and not only their encoding.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{LazyLock, Mutex};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ha_arbiter::etcd::{Etcd, EtcdOptions};
use ha_arbiter::{Engine, Members, Swap};
use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};

static ANSWERS: Mutex<VecDeque<Vec<u8>>> = Mutex::new(VecDeque::new());

static ENDPOINT: LazyLock<String> = LazyLock::new(|| {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(&stream));
        }
    });
    endpoint
});

/// Makes the call that `choice` selects, and tells whether it succeeded. From 128 on, the client logs in first.
pub fn read(choice: u8, bytes: &[u8]) -> bool {
    *ANSWERS.lock().unwrap() = bytes.split(|byte| *byte == b'\n').map(encoded).collect();
    let members = Members::new(["node1", "node2"]).unwrap();
    let (me, all) = (members.node("node1").unwrap(), members.all());
    let mut options = EtcdOptions::new([ENDPOINT.as_str()]).machine("one");
    if choice >= 128 {
        options = options.user("ann", "secret");
    }
    let Ok(mut etcd) = Etcd::connect(options, "r0", members, "node1") else {
        return false;
    };
    let before = etcd.known().unwrap();
    let swap = Swap::first(me, all, Duration::from_secs(5));
    let result = match choice % 4 {
        0 => etcd.observe().and_then(|_| etcd.observe()).map(|seen| {
            if let Some(seen) = seen {
                assert!(seen.record.current.with(seen.record.owner).is_within(all));
                assert!(seen.record.epoch < u64::MAX);
                assert!(seen.revision.0 >= etcd.known().unwrap().record);
            }
        }),
        1 => etcd
            .acquire(&swap)
            .and_then(|(_, lease)| etcd.renew(lease))
            .and_then(|()| etcd.release(&swap).map(drop)),
        2 => etcd.mark_current(&swap).map(drop),
        _ => etcd.forget().map(drop),
    };
    let after = etcd.known().unwrap();
    assert_eq!(after.cluster, before.cluster);
    assert!(after.revision >= before.revision);
    assert!(result.is_err() || !after.restored);
    drop(etcd.cost());
    result.is_ok()
}

fn encoded(line: &[u8]) -> Vec<u8> {
    let mut parts = line.split(|byte| *byte == b'<');
    let mut out = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let mut halves = part.splitn(2, |byte| *byte == b'>');
        out.extend(
            BASE64_STANDARD
                .encode(halves.next().unwrap_or_default())
                .bytes(),
        );
        out.extend(halves.next().unwrap_or_default());
    }
    out
}

fn serve(mut stream: &TcpStream) -> io::Result<()> {
    // Closed with a reset, so that no port stays in TIME_WAIT.
    let at_once = linger {
        l_onoff: 1,
        l_linger: 0,
    };
    setsockopt(stream, sockopt::Linger, &at_once)?;
    let mut from = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        if from.read_line(&mut line)? == 0 {
            return Ok(());
        }
        if let Some(number) = line.to_lowercase().strip_prefix("content-length:") {
            length = number.trim().parse().map_err(io::Error::other)?;
        }
        if line == "\r\n" {
            from.read_exact(&mut vec![0; length])?;
            let answer = ANSWERS.lock().unwrap().pop_front().unwrap_or_default();
            let (status, body) = answer
                .strip_prefix(b"!")
                .map_or((200, &answer[..]), |body| (503, body));
            let head = format!(
                "HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.as_bytes(), body].concat())?;
        }
    }
}
