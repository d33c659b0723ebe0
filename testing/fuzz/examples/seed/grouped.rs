//! The seeds of the targets that have several decoders. Each seed is given to its decoder, which has to accept it.

use ha_failover::sim::Model;
use ha_failover::{Request, Status, Takeover};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use serde_json::{Value, json};

use crate::{Result, put, unhex};

#[path = "../../decoders/ha_arbiter.rs"]
mod arbiter;
#[path = "../../decoders/btrfs_ops.rs"]
mod btrfs;
#[path = "../../decoders/ha_failover.rs"]
mod failover;
#[path = "../../decoders/lxc_rs.rs"]
mod lxc;
#[path = "../../decoders/node_ops.rs"]
mod node;
#[path = "../../../../lxc-rs/src/wire.rs"]
mod wire;

type Seeds = Vec<(u8, Vec<u8>)>;

const MOUNTS: &[u8] =
    b"36 35 0:31 /a\\040b /srv/store1 rw,noatime shared:1 - btrfs /dev/drbd0 rw,subvolid=5\n";

pub fn all() -> Result<()> {
    accepted("btrfs_ops_decoders", btrfs::read, of_btrfs()?)?;
    accepted("ha_arbiter_etcd", arbiter::read, of_etcd())?;
    accepted("ha_failover_decoders", failover::read, of_failover())?;
    accepted("lxc_rs_decoders", lxc::read, of_lxc()?)?;
    accepted("node_ops_decoders", node::read, of_node())
}

fn accepted(target: &str, read: fn(u8, &[u8]) -> bool, seeds: Seeds) -> Result<()> {
    for (choice, bytes) in seeds {
        if !read(choice, &bytes) {
            return Err(format!("{target} {choice} refuses {}", bytes.escape_ascii()).into());
        }
        put(target, &[&[choice], &bytes[..]].concat())?;
    }
    Ok(())
}

/// Zeros, with these bytes at these positions.
fn block(length: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut block = vec![0; length];
    for (at, bytes) in fields {
        block[*at..at + bytes.len()].copy_from_slice(bytes);
    }
    block
}

fn lines(values: &[Value]) -> Vec<u8> {
    let lines = values.iter().map(|value| format!("{value}\n"));
    lines.collect::<String>().into_bytes()
}

fn of_btrfs() -> Result<Seeds> {
    let extent = |kind: u8, data: &[u8]| (0, [&[kind, 0, 16, 0], data].concat());
    let item = |kind: u32, data: Vec<u8>| {
        let length = (data.len() as u32).to_ne_bytes();
        let header = block(
            32,
            &[
                (8, &256u64.to_ne_bytes()),
                (24, &kind.to_ne_bytes()),
                (28, &length),
            ],
        );
        [header, data].concat()
    };
    let root = block(
        439,
        &[(160, &[7]), (216, &[1]), (239, &[7]), (247, &[9; 120])],
    );
    let reference = block(21, &[(1, &[1]), (16, b"\x03\0web")]);
    Ok(vec![
        extent(1, &unhex("789ccb48cdc9c9d751c840a200442806d5")?),
        extent(
            2,
            &compress_to_vec(&MOUNTS.repeat(9)[..], CompressionLevel::Fastest),
        ),
        // One segment: five literal bytes, and the end.
        extent(3, b"\x11\0\0\0\x09\0\0\0\x16hello\x11\0\0"),
        (1, [item(132, root), item(144, reference)].concat()),
        (2, MOUNTS.into()),
        (3, vec![1; 17]),
        (4, "11111111-2222-3333-4444-55555555abcd".into()),
        (5, "calendar min 2d, 6h 14d 8w *m 1y".into()),
    ])
}

fn of_etcd() -> Seeds {
    let answer = |mut value: Value| {
        value["header"] = json!({"cluster_id": "7", "revision": "9"});
        value
    };
    let members = answer(json!({"members": [{}, {}, {}, {"isLearner": true}]}));
    let key = |name: &str, value: &str| json!({"key": format!("</ha-failover/r0/{name}>"), "value": format!("<{value}>"), "mod_revision": "8"});
    let keys = answer(json!({"responses": [{"response_range": {"kvs": [
        key("record", "{'epoch':3,'owner':'node2','current':['node1','node2'],'lease':1500}"),
        key("owner", "{'node':'node1','epoch':3,'machine':'one'}"),
        key("notes/forgotten", "text"),
    ]}}]}));
    let done = answer(json!({"succeeded": true}));
    let granted = answer(json!({"ID": "-5", "TTL": "6"}));
    let kept = json!({"result": granted});
    let token = json!({"token": "abc.1"});
    let expired = json!({"error": {"code": 16, "message": "invalid auth token"}});
    [
        (0, vec![&members, &keys, &keys]),
        (
            1,
            vec![&members, &granted, &done, &kept, &done, &done, &done],
        ),
        (2, vec![&members, &done]),
        (3, vec![&members, &keys, &done]),
        (128, vec![&token, &members, &expired, &token, &keys, &keys]),
    ]
    .map(|(choice, all)| {
        let all: String = all.iter().map(|value| format!("{value}\n")).collect();
        (choice, all.replace('\'', "\"").into_bytes())
    })
    .into()
}

fn of_failover() -> Seeds {
    let hello = ha_failover::fuzz::greeting();
    let handover = Request::handover(Some("digest".into()));
    let mut seeds = Seeds::new();
    for ask in [
        json!({"ask": "status", "resource": "r0", "holders": true}),
        json!({"ask": "run", "resource": "r0", "request": handover, "reason": "why"}),
        json!({"ask": "maintenance", "reason": "why"}),
        json!({"ask": "disarmed", "said": {"number": 1, "disarmed": null}}),
        json!({"ask": "set-up"}),
        json!({"ask": "interrupt", "resource": "r0"}),
    ] {
        seeds.push((0, lines(&[hello.clone(), ask])));
    }
    let mut takeover = Takeover::default();
    takeover
        .power
        .insert("node1".into(), ha_failover::Power::Off);
    let release = Request::release(Some("node2"), None, ha_failover::Armed::Yes);
    for (base, here) in [0, failover::THREE_NODES].into_iter().zip(&*failover::HERE) {
        let serving = Model::serving(&here.resource);
        let mut lost = serving.clone();
        lost.power_off("node1");
        let blank = Model::blank(&here.resource);
        for (cluster, node, request) in [
            (&serving, "node1", release.clone()),
            (&serving, "node1", Request::Stop),
            (&serving, "node1", Request::grow(Some(1 << 31), true)),
            (&serving, "node2", handover.clone()),
            (&lost, "node2", Request::Takeover(takeover.clone())),
            (&lost, "node2", Request::Start),
            (&blank, "node2", Request::Prepare),
        ] {
            let facts = failover::facts_in(cluster.clone(), node);
            seeds.push((base + 2, lines(&[json!([request, facts])])));
            let mut status = Status::of(&here.resource, facts).to_json();
            status["canonical"] = here.resource.canonical();
            status["warnings"] = json!(["one"]);
            seeds.push((
                base + 1,
                lines(&[hello.clone(), status, json!({"event": "end"})]),
            ));
        }
    }
    let agent = json!({"resources": [{
        "resource": "r0", "decides": false, "text": "waits", "engine": "silent", "held": "why", "lease_left_s": 3,
        "fencing_failed": "why", "watchdog": "none: why", "ready": {"web": true},
        "disarmed": {"mode": "freeze", "reason": "why", "on": "node1", "since": "then"},
    }]});
    let marker = json!({
        "resource": "r0", "off": {"node2": ["10.0.254.2"]}, "only_peer": true, "epoch": 0, "ledger": failover::LEDGER,
        "boot_id": "BOOT", "until_ms": u64::MAX, "pid": 1, "evidence": "off",
    });
    seeds.push((3, lines(&[agent])));
    seeds.push((4, include_bytes!("cib.xml").into()));
    seeds.push((5, lines(&[marker])));
    seeds
}

fn of_lxc() -> Result<Seeds> {
    use wire::{Attach, Edit, Event, Filled, Owner, Reply, Request, Verb};
    let attach = Attach {
        argv: vec!["true".into()],
        uid: Some(1),
        ..Attach::default()
    };
    let request = Request {
        name: "web".into(),
        edits: vec![Edit::Clear {
            key: "lxc.net".into(),
        }],
        verb: Verb::Attach { attach },
        ..Request::default()
    };
    let reply = Reply::List {
        list: vec!["eth0".into()],
    };
    let filled = Filled {
        go_on: true,
        owners: vec![Owner::default()],
    };
    let (mut seeds, mut frames) = (Seeds::new(), Vec::new());
    for message in [
        request.encode(),
        Event::Done { reply }.encode(),
        filled.encode(),
    ] {
        wire::send(&mut frames, &message)?;
        seeds.push((0, message));
    }
    seeds.extend([
        (1, frames),
        (2, block(264, &[(4, b"web"), (260, &2i32.to_ne_bytes())])),
        (2, block(264, &[(0, &2i32.to_ne_bytes()), (4, b"web")])),
        (
            3,
            "lxc web 20260101.1 ERROR    start - start.c:main:1 - Failed\nmore\n".into(),
        ),
        (
            4,
            "0: 00000002 00000000 00010000 0001 01 7 @/var/lib/lxc/web/command\n".into(),
        ),
        (5, "u 0 100000 65536\ng 0 100000 65536".into()),
        (6, "5.0.2~git".into()),
    ]);
    Ok(seeds)
}

fn of_node() -> Seeds {
    let message = |kind: u16, flags: u16, body: &[Vec<u8>]| {
        let body = body.concat();
        let length = (16 + body.len() as u32).to_ne_bytes();
        let (kind, flags) = (kind.to_ne_bytes(), flags.to_ne_bytes());
        let header = block(
            16,
            &[
                (0, &length),
                (4, &kind),
                (6, &flags),
                (8, &1u32.to_ne_bytes()),
            ],
        );
        (0, [header, body].concat())
    };
    let attr = |kind: u16, value: &[u8]| {
        let length = 4 + value.len();
        let fields = [
            (0, &(length as u16).to_ne_bytes()[..]),
            (2, &kind.to_ne_bytes()),
            (4, value),
        ];
        block(length.next_multiple_of(4), &fields)
    };
    let link = [
        block(16, &[(4, &2u32.to_ne_bytes())]),
        attr(3, b"br0\0"),
        attr(1, &[2; 6]),
        attr(4, &1500u32.to_ne_bytes()),
        attr(16, &[6]),
        attr(18, &attr(1, b"bridge\0")),
    ];
    let refusal = [
        (-17i32).to_ne_bytes().into(),
        block(16, &[(0, &16u32.to_ne_bytes())]),
        attr(1, b"exists\0"),
    ];
    // Little-endian, 64 bits: the header, two sections, their content.
    let module = block(
        224,
        &[
            (0, b"\x7fELF\x02\x01"),
            (40, &[64]),
            (58, &[64, 0, 2]),
            (88, &[192]),
            (96, &[10]),
            (128, &[1]),
            (152, &[202]),
            (160, &[12]),
            (192, b"\0.modinfo\0depends=a,b\0"),
        ],
    );
    let partitions = block(
        74,
        &[
            (3, &[64]),
            (12, &[0x83]),
            (17, &[8]),
            (21, &[8]),
            (72, &[0x55, 0xaa]),
        ],
    );
    vec![
        message(16, 2, &link),
        message(
            20,
            2,
            &[block(8, &[(0, &[2, 24])]), attr(2, &[10, 1, 0, 20])],
        ),
        message(2, 0x300, &refusal),
        message(3, 2, &[vec![0; 4]]),
        (1, module),
        (
            2,
            "kernel/drbd.ko.xz: kernel/lru_cache.ko\npre: a post: b\n".into(),
        ),
        (3, MOUNTS.into()),
        (4, block(555, &[(64, b"_BHRfS_M"), (299, b"store")])),
        (5, partitions),
        (6, "7f00-7f10 r-xp 00000000 fe:01 12 /usr/lib/a b.so".into()),
        (6, "[lxc monitor] /var/lib/lxc web\0".into()),
        (6, "pos:\t0\nmnt_id:\t36\n".into()),
        (7, "10.1.0.20/24".into()),
        (7, "fd00::1/64".into()),
        (7, "00:16:3e:00:00:14".into()),
    ]
}
