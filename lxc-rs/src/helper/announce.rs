//! The background process of `Container::announce`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use crate::net::{self, Interface};
use crate::{frames, os};

/// Milliseconds between the announcements of an address. The host's end of a veth may need a second to forward, and a port
/// with spanning tree 30 s.
const PAUSES: [u64; 10] = [100, 200, 300, 500, 900, 2000, 4000, 8000, 8000, 8000];
/// How long new interfaces and addresses are picked up.
const WATCH: Duration = Duration::from_secs(120);
/// Limits the work that a container can cause by changing its addresses continuously.
const SETTLE: Duration = Duration::from_millis(10);

/// An interface index and a frame to send there.
type Announcement = (i32, Vec<u8>);

pub(crate) fn run([namespace, init, list]: [OwnedFd; 3]) -> io::Result<()> {
    // The caller's working directory must not stay busy.
    std::env::set_current_dir("/")?;
    let mut expected = Vec::new();
    File::from(list).read_to_end(&mut expected)?;
    net::enter(namespace.as_fd())?;
    let (mut changes, socket) = (net::changes()?, net::packet_socket()?);
    let watch_ends = Instant::now() + WATCH;
    // For each announcement: how often it was sent, and when it is due next.
    let mut schedule: BTreeMap<Announcement, (usize, Option<Instant>)> = BTreeMap::new();
    loop {
        let current = announcements(&net::interfaces()?, &expected);
        let now = Instant::now();
        let watching = (now < watch_ends).then_some(watch_ends);
        schedule.retain(|announcement, _| current.contains(announcement));
        for announcement in current.into_iter().filter(|_| watching.is_some()) {
            schedule.entry(announcement).or_insert((0, Some(now)));
        }
        for ((index, frame), (sent, due)) in &mut schedule {
            if due.is_some_and(|due| due <= now) {
                net::send(socket.as_fd(), *index, frame);
                *due = PAUSES.get(*sent).map(|ms| now + Duration::from_millis(*ms));
                *sent += 1;
            }
        }
        let due = schedule.values().filter_map(|(_, due)| *due);
        let Some(next) = due.chain(watching).min() else {
            return Ok(());
        };
        let pause = next.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        match os::ready([Some(init.as_fd()), Some(changes.as_fd())], pause) {
            [true, _] => return Ok(()),
            [_, true] => {
                std::thread::sleep(SETTLE);
                // Only a wake-up: the whole state is read again.
                while changes.read(&mut [0; 64]).is_ok_and(|length| length > 0) {}
            }
            _ => {}
        }
    }
}

/// `expected` holds ten bytes for each entry: an IPv4 address and a MAC address.
fn announcements(interfaces: &[Interface], expected: &[u8]) -> BTreeSet<Announcement> {
    let mut all = BTreeSet::new();
    for interface in interfaces {
        let mac = interface.mac;
        let configured = |ip: &IpAddr| interfaces.iter().any(|i| i.addresses.contains(ip));
        let expected = expected
            .chunks(10)
            .filter_map(<[u8]>::split_first_chunk::<4>);
        let expected = expected.filter(|(_, at)| *at == mac);
        // A VLAN interface shares its parent's MAC address, but not its IP addresses.
        let expected = expected
            .map(|(ip, _)| IpAddr::from(*ip))
            .filter(|ip| !configured(ip));
        let mut frames: Vec<_> = expected
            .chain(interface.addresses.iter().copied())
            .map(|ip| match ip {
                IpAddr::V4(ip) => frames::gratuitous_arp(mac, ip),
                IpAddr::V6(ip) => frames::neighbour_advertisement(mac, ip, interface.is_router),
            })
            .collect();
        if frames.is_empty() {
            frames.push(frames::reverse_arp(mac));
        }
        all.extend(frames.into_iter().map(|frame| (interface.index, frame)));
    }
    all
}
