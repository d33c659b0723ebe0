//! A workload that reveals lost writes.

use super::nodes::Cluster;
use super::wait::{DEADLINE, poll, wait_until};

/// The container's program in tests that look for lost writes: it writes increasing numbers, each flushed to disk
/// before it is noted in memory as acknowledged. After a loss it would write the same numbers again, so each line has a
/// word that differs from start to start.
///
/// Processes are expensive in a user-mode kernel, so it starts only one for each line and pauses with `read`.
pub const WRITER: &str = "\
(n=$(/bin/busybox cat /log 2>/dev/null | /bin/busybox wc -l); read start </proc/sys/kernel/random/uuid; start=${start%%-*}; \
/bin/busybox mkfifo /dev/idle; while true; do n=$((n+1)); \
/bin/busybox dd of=/log oflag=append conv=notrunc,fsync 2>/dev/null <<END && echo $n $start >/dev/acknowledged
$n $start
END
[ $? = 0 ] || n=$(/bin/busybox wc -l </log)
read -t 0.4 nothing <>/dev/idle; done) &
[ -e /broken ] || /bin/busybox touch /ready
";

/// [`WRITER`], which first records who started it, in which epoch.
pub fn epoch_writer() -> String {
    let append = "/bin/busybox dd of=/epochs oflag=append conv=notrunc,fsync 2>/dev/null";
    format!("echo $FAILOVER_NODE $FAILOVER_EPOCH | {append}\n{WRITER}")
}

/// A line of [`WRITER`] that was on disk: its number, and the word of that start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    /// The line number, from 1.
    pub number: usize,
    start: u32,
}

impl Acknowledged {
    fn of(line: &str) -> Option<Self> {
        let (number, start) = line.strip_suffix('\n')?.split_once(' ')?;
        Some(Acknowledged {
            number: number.parse().ok()?,
            start: u32::from_str_radix(start, 16).ok()?,
        })
    }
}

impl Cluster {
    /// The whole lines that [`WRITER`] has written; checks that none is missing.
    fn lines(&self, node: &str) -> Vec<Acknowledged> {
        let log = "/srv/store1/containers/app/rootfs/log";
        // Missing before the first one.
        let bytes = self.node(node).read_file(log).unwrap_or_default();
        let text = String::from_utf8(bytes).unwrap();
        let whole = text.split_inclusive('\n').filter(|l| l.ends_with('\n'));
        let read = |(line, number)| {
            let read = Acknowledged::of(line).filter(|read| read.number == number);
            read.unwrap_or_else(|| panic!("line {number} is {line:?}"))
        };
        whole.zip(1..).map(read).collect()
    }

    /// How many numbers [`WRITER`] has written; checks that none is missing.
    pub fn numbers(&self, node: &str) -> usize {
        self.lines(node).len()
    }

    /// The last line that [`WRITER`] knows to be on disk, if it runs on this node.
    pub fn last_acknowledged(&self, node: &str) -> Option<Acknowledged> {
        let script = "/bin/busybox cat /proc/[0-9]*/root/dev/acknowledged 2>/dev/null; true";
        let said = self.sh(node, script);
        said.split_inclusive('\n').rev().find_map(Acknowledged::of)
    }

    /// Whether the store has this line, and all before it. Waits until the writer has come further than that.
    pub fn has_kept(&self, node: &str, line: Acknowledged) -> bool {
        self.await_more_numbers(node, line.number);
        self.lines(node).contains(&line)
    }

    /// Asserts that no line up to this one was lost, and that the writer continues.
    #[track_caller]
    pub fn assert_kept(&self, node: &str, line: Acknowledged) {
        assert!(self.has_kept(node, line), "{node} has lost {line:?}");
        self.await_more_numbers(node, self.numbers(node));
    }

    /// Waits until the writer has acknowledged a line, and returns the last one.
    #[track_caller]
    pub fn acknowledged(&self, node: &str) -> Acknowledged {
        poll(DEADLINE, || {
            self.last_acknowledged(node)
                .ok_or_else(|| format!("{node}: nothing is written"))
        })
    }

    /// Waits until the writer has written more than `than` lines.
    #[track_caller]
    pub fn await_more_numbers(&self, node: &str, than: usize) {
        wait_until(&format!("{node} writes past line {than}"), || {
            self.numbers(node) > than
        });
    }
}
