//! The eBPF classifier of a gate, and the entry that it reads. The numbers are those of linux/bpf.h.
//!
//! ```text
//! entry = table[gate]
//! pass if there is no entry, or now < entry.deadline
//! for each connection: drop unless it is established, with fewer than MOST_RETRANSMISSIONS
//! pass
//! ```

use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use crate::tcp::Connection;

/// The deadline in nanoseconds, the length of a tuple or 0, and two of `struct bpf_sock_tuple`.
pub(super) type Entry = [u8; 88];
const DEADLINE_AT: i16 = 0;
const TUPLE_LENGTH_AT: i16 = 8;
const TUPLES_AT: [u8; 2] = [12, 48];
const IPV4_TUPLE_LENGTH: i32 = 12;
const IPV6_TUPLE_LENGTH: i32 = 36;

/// `BPF_F_CURRENT_NETNS`.
pub(super) const OWN_NAMESPACE: i32 = -1;

/// These take 0.6 s on a local network. A socket whose owner is blocked in sending stays established for longer.
const MOST_RETRANSMISSIONS: i32 = 2;

pub(super) fn entry(deadline: Duration, connections: Option<[Connection; 2]>) -> Entry {
    let mut entry = [0; size_of::<Entry>()];
    let mut put = |at: usize, bytes: &[u8]| entry[at..][..bytes.len()].copy_from_slice(bytes);
    let nanoseconds = u64::try_from(deadline.as_nanos()).unwrap_or(u64::MAX);
    put(DEADLINE_AT as usize, &nanoseconds.to_ne_bytes());
    for (at, connection) in TUPLES_AT.into_iter().zip(connections.into_iter().flatten()) {
        let tuple = tuple(&connection);
        put(
            TUPLE_LENGTH_AT as usize,
            &(tuple.len() as u32).to_ne_bytes(),
        );
        put(at.into(), &tuple);
    }
    entry
}

/// The addresses and ports of a segment that arrives.
fn tuple(connection: &Connection) -> Vec<u8> {
    let ends = [connection.remote, connection.local];
    let addresses = ends.map(|end| match end.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let ports = ends.map(|end| end.port().to_be_bytes());
    [addresses.concat(), ports.concat()].concat()
}

pub(super) fn deadline(entry: &Entry) -> Duration {
    let nanoseconds = std::array::from_fn(|at| entry[DEADLINE_AT as usize + at]);
    Duration::from_nanos(u64::from_ne_bytes(nanoseconds))
}

/// Whether both connections of the entry are among `established`.
pub(super) fn is_connected(entry: &Entry, established: &[Connection]) -> bool {
    TUPLES_AT.into_iter().all(|at| {
        (established.iter()).any(|connection| entry[at.into()..].starts_with(&tuple(connection)))
    })
}

/// `struct bpf_insn`.
#[repr(C)]
pub(super) struct Instruction {
    operation: u8,
    registers: u8,
    offset: i16,
    immediate: i32,
}

const ADD: u8 = 0x07;
const SET: u8 = 0xb7;
const COPY: u8 = 0xbf;
const SET_64: u8 = 0x18;
const LOAD_32: u8 = 0x61;
const LOAD_64: u8 = 0x79;
const STORE_64: u8 = 0x7b;
const IF_EQUAL: u8 = 0x15;
const IF_AT_LEAST: u8 = 0x35;
const IF_NOT_EQUAL: u8 = 0x55;
const IF_BELOW_REGISTER: u8 = 0xad;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
/// The source register with which [`SET_64`] takes a descriptor.
const PSEUDO_MAP_FD: u8 = 1;

const MAP_LOOKUP_ELEM: i32 = 1;
const SK_LOOKUP_TCP: i32 = 84;
const SK_RELEASE: i32 = 86;
const TCP_SOCK: i32 = 96;
const KTIME_GET_BOOT_NS: i32 = 125;
/// The offsets of `state` in `struct bpf_sock`, and of `icsk_retransmits` in `struct bpf_tcp_sock`.
const STATE_AT: i16 = 72;
const RETRANSMISSIONS_AT: i16 = 108;
const TCP_ESTABLISHED: i32 = 1;

/// A call takes its arguments from registers 1 to 5, overwrites them, and returns its result in this one.
const RESULT: u8 = 0;
const FRAME: u8 = 6;
const ENTRY: u8 = 7;
const SOCKET: u8 = 8;
const RETRANSMISSIONS: u8 = 9;
const STACK: u8 = 10;

/// The verdicts of linux/pkt_cls.h. A frame that passes goes on to the next filter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Pass = -1,
    Drop = 2,
}

#[derive(Default)]
struct Assembler {
    code: Vec<Instruction>,
    jumps: Vec<(usize, Verdict)>,
}

impl Assembler {
    fn emit(&mut self, operation: u8, target: u8, source: u8, offset: i16, immediate: i32) {
        let registers = if cfg!(target_endian = "little") {
            source << 4 | target
        } else {
            target << 4 | source
        };
        self.code.push(Instruction {
            operation,
            registers,
            offset,
            immediate,
        });
    }

    fn set(&mut self, target: u8, value: i32) {
        self.emit(SET, target, 0, 0, value);
    }

    fn set_64(&mut self, target: u8, source: u8, value: u64) {
        self.emit(SET_64, target, source, 0, value as i32);
        self.emit(0, 0, 0, 0, (value >> 32) as i32);
    }

    fn copy(&mut self, target: u8, source: u8) {
        self.emit(COPY, target, source, 0, 0);
    }

    fn point_to(&mut self, target: u8, base: u8, offset: i32) {
        self.copy(target, base);
        self.emit(ADD, target, 0, 0, offset);
    }

    fn call(&mut self, helper: i32) {
        self.emit(CALL, 0, 0, 0, helper);
    }

    fn end_if(&mut self, verdict: Verdict, condition: u8, left: u8, right: u8, value: i32) {
        self.jumps.push((self.code.len(), verdict));
        self.emit(condition, left, right, 0, value);
    }

    /// Also is the target of the earlier jumps to `verdict`.
    fn end(&mut self, verdict: Verdict) {
        let here = self.code.len();
        for (jump, _) in self.jumps.iter().filter(|(_, to)| *to == verdict) {
            self.code[*jump].offset = (here - jump - 1) as i16;
        }
        self.set(RESULT, verdict as i32);
        self.emit(EXIT, 0, 0, 0, 0);
    }

    fn drop_unless_connected(&mut self, tuple_at: u8, host_id: i32) {
        // The verifier needs the length as a constant.
        self.emit(LOAD_32, 1, ENTRY, TUPLE_LENGTH_AT, 0);
        self.end_if(Verdict::Drop, IF_EQUAL, 1, 0, 0);
        self.set(3, IPV4_TUPLE_LENGTH);
        self.emit(IF_EQUAL, 1, 0, 1, IPV4_TUPLE_LENGTH);
        self.set(3, IPV6_TUPLE_LENGTH);
        self.copy(1, FRAME);
        self.point_to(2, ENTRY, tuple_at.into());
        self.set(4, host_id);
        self.set(5, 0);
        self.call(SK_LOOKUP_TCP);
        self.end_if(Verdict::Drop, IF_EQUAL, RESULT, 0, 0);
        // The socket must be released before any verdict. One that is not established counts as unanswered.
        self.copy(SOCKET, RESULT);
        self.set(RETRANSMISSIONS, MOST_RETRANSMISSIONS);
        self.emit(LOAD_32, 1, SOCKET, STATE_AT, 0);
        self.emit(IF_NOT_EQUAL, 1, 0, 4, TCP_ESTABLISHED);
        self.copy(1, SOCKET);
        self.call(TCP_SOCK);
        self.emit(IF_EQUAL, RESULT, 0, 1, 0);
        self.emit(LOAD_32, RETRANSMISSIONS, RESULT, RETRANSMISSIONS_AT, 0);
        self.copy(1, SOCKET);
        self.call(SK_RELEASE);
        self.end_if(
            Verdict::Drop,
            IF_AT_LEAST,
            RETRANSMISSIONS,
            0,
            MOST_RETRANSMISSIONS,
        );
    }
}

pub(super) fn assemble(table: BorrowedFd<'_>, gate: u64, host_id: i32) -> Vec<Instruction> {
    let mut program = Assembler::default();
    program.copy(FRAME, 1);
    program.set_64(1, 0, gate);
    program.emit(STORE_64, STACK, 1, -8, 0);
    program.set_64(1, PSEUDO_MAP_FD, table.as_raw_fd().unsigned_abs().into());
    program.point_to(2, STACK, -8);
    program.call(MAP_LOOKUP_ELEM);
    program.end_if(Verdict::Pass, IF_EQUAL, RESULT, 0, 0);
    program.copy(ENTRY, RESULT);
    program.call(KTIME_GET_BOOT_NS);
    program.emit(LOAD_64, 1, ENTRY, DEADLINE_AT, 0);
    program.end_if(Verdict::Pass, IF_BELOW_REGISTER, RESULT, 1, 0);
    for tuple_at in TUPLES_AT {
        program.drop_unless_connected(tuple_at, host_id);
    }
    program.end(Verdict::Pass);
    program.end(Verdict::Drop);
    program.code
}
