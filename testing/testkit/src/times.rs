//! Measures a scenario for the table of the slowest, which `./check` prints.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::time::{Duration, Instant};

/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

pub(crate) struct Stopwatch {
    begun: Instant,
    cpu: Duration,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self {
            begun: Instant::now(),
            cpu: cpu_with_descendants(),
        }
    }

    /// Returns the wall time, and adds a row to the file `CHECK_TIMES` if that is set.
    pub(crate) fn stop(self, scenario: &str) -> Duration {
        let wall = self.begun.elapsed();
        if let Some(file) = std::env::var_os("CHECK_TIMES") {
            let cpu = cpu_with_descendants().saturating_sub(self.cpu);
            let (wall, cpu) = (wall.as_secs_f32(), cpu.as_secs_f32());
            let row = format!("{wall:.1} {cpu:.1} 0 scenario {scenario}\n");
            let file = OpenOptions::new().append(true).open(file);
            file.unwrap().write_all(row.as_bytes()).unwrap();
        }
        wall
    }
}

struct Process {
    pid: u32,
    parent: u32,
    /// Its own time, and that of the children that it has collected.
    ticks: u32,
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
        let times = fields.get(11..15)?.iter();
        Some(Self {
            pid,
            parent: fields[1].parse().ok()?,
            ticks: times.filter_map(|ticks| ticks.parse::<u32>().ok()).sum(),
        })
    }
}

/// Includes the nodes, which are descendants of this process.
fn cpu_with_descendants() -> Duration {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let all = entries.filter_map(|entry| Process::read(entry.file_name().to_str()?.parse().ok()?));
    let all = Vec::from_iter(all);
    let mut family = BTreeSet::from([std::process::id()]);
    while (all.iter()).any(|process| family.contains(&process.parent) && family.insert(process.pid))
    {
    }
    let own = all.iter().filter(|process| family.contains(&process.pid));
    TICK * own.map(|process| process.ticks).sum::<u32>()
}
