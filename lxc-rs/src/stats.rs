//! The resource usage of a running container.

mod block;

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::io;
use std::time::Duration;

use bounded_read::Limit;

pub use self::block::IoStats;
use crate::container::Container;
use crate::error::{ErrorKind, Result};

/// The resource usage of a running container since its start.
///
/// A part is `None` if the container's cgroup lacks the controller. With cgroup v1, only
/// [`network`](Self::network) and [`processes`](Self::processes) are available. A test can fill in the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Stats {
    /// Memory usage and limits.
    pub memory: Option<MemoryStats>,
    /// CPU time.
    pub cpu: Option<CpuStats>,
    /// The number of processes and threads (`pids.current`).
    #[cfg_attr(feature = "serde", serde(default))]
    pub processes: Option<u64>,
    /// The processes that were killed for lack of memory (`oom_kill` in `memory.events`).
    #[cfg_attr(feature = "serde", serde(default))]
    pub oom_kills: Option<u64>,
    /// Block I/O in total, on any device that the kernel has charged to the container. I/O that
    /// passes through stacked devices, such as DRBD and its backing disk, counts once. Only a loop
    /// device counts again on the disk that holds its file.
    pub io: Option<IoStats>,
    /// Block I/O by the kernel's name of the device, such as `drbd0` or `sda`. Each layer of a stack
    /// has its own entry, so the sum can exceed [`io`](Self::io).
    #[cfg_attr(feature = "serde", serde(default))]
    pub io_by_device: BTreeMap<String, IoStats>,
    /// The interfaces of the container's network namespace by name, `lo` included.
    pub network: BTreeMap<String, NetworkStats>,
}

/// The memory of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct MemoryStats {
    /// In use, including the page cache (`memory.current`).
    pub used_bytes: u64,
    /// The hard limit (`memory.max`); `None` if there is none.
    pub limit_bytes: Option<u64>,
    /// The kernel's part of the usage (`kernel` in `memory.stat`); `None` before Linux 5.18.
    pub kernel_bytes: Option<u64>,
    /// Swap in use (`memory.swap.current`); `None` without swap accounting.
    pub swap_bytes: Option<u64>,
}

/// The CPU time of a container (`cpu.stat`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct CpuStats {
    /// User and system time together.
    pub total: Duration,
    /// Time in user mode.
    pub user: Duration,
    /// Time in the kernel.
    pub system: Duration,
}

/// The traffic of a network interface, as the container sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct NetworkStats {
    /// Bytes received.
    pub rx_bytes: u64,
    /// Packets received.
    pub rx_packets: u64,
    /// Bytes sent.
    pub tx_bytes: u64,
    /// Packets sent.
    pub tx_packets: u64,
}

impl Container {
    /// Reads the memory, CPU, I/O and network statistics of the running container.
    ///
    /// Does not fork. Hangs if the monitor hangs; [`Container::query_within`] adds a deadline.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Io`] or [`ErrorKind::NoPermission`] if the network
    /// statistics cannot be read.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    ///
    /// let stats = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?.stats()?;
    /// if let (Some(memory), Some(io)) = (stats.memory, stats.io) {
    ///     println!("memory {}\nwritten {}", memory.used_bytes, io.written_bytes);
    /// }
    /// for (device, io) in &stats.io_by_device {
    ///     println!("{device} {}", io.written_bytes);
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-info", alias = "lxc-top")]
    pub fn stats(&self) -> Result<Stats> {
        const CALL: &str = "stats";
        let monitor = self.client(CALL).running()?;
        let file = |name: &CStr| String::from_utf8(monitor.cgroup_item(name)?).ok();
        let number = |name: &CStr| file(name)?.trim().parse().ok();
        let memory = number(c"memory.current").map(|used_bytes| MemoryStats {
            used_bytes,
            limit_bytes: number(c"memory.max"),
            kernel_bytes: file(c"memory.stat").and_then(|text| keyed(&text, "kernel")),
            swap_bytes: number(c"memory.swap.current"),
        });
        let cpu = file(c"cpu.stat").and_then(|text| parse_cpu(&text));
        let processes = number(c"pids.current");
        let oom_kills = file(c"memory.events").and_then(|text| keyed(&text, "oom_kill"));
        let io = file(c"io.stat").map(|text| block::read(&text, block::SYSFS.as_ref()));
        let (io, io_by_device) = io.unzip();
        // Last, so that a container that stopped meanwhile is not taken for one without controllers.
        let devices = format!("/proc/{}/net/dev", monitor.init_pid());
        let devices = bounded_read::read(devices, Limit::KERNEL).map_err(|error| {
            match error.kind() == io::ErrorKind::NotFound {
                true => self.error(CALL, ErrorKind::NotRunning, "its init has ended"),
                false => self.io(CALL, "cannot read the network statistics", error),
            }
        })?;
        Ok(Stats {
            memory,
            cpu,
            processes,
            oom_kills,
            io,
            io_by_device: io_by_device.unwrap_or_default(),
            network: parse_network(&String::from_utf8_lossy(&devices)),
        })
    }
}

/// The number in the line `KEY NUMBER`.
fn keyed(text: &str, key: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(name, _)| *name == key)?.1.parse().ok()
}

fn parse_cpu(text: &str) -> Option<CpuStats> {
    let time = |key| keyed(text, key).map(Duration::from_micros);
    Some(CpuStats {
        total: time("usage_usec")?,
        user: time("user_usec")?,
        system: time("system_usec")?,
    })
}

/// Reads lines of `NAME:` and eight numbers for each direction.
fn parse_network(text: &str) -> BTreeMap<String, NetworkStats> {
    let interface = |line: &str| {
        let (name, numbers) = line.split_once(':')?;
        let number = |index| numbers.split_ascii_whitespace().nth(index)?.parse().ok();
        let stats = NetworkStats {
            rx_bytes: number(0)?,
            rx_packets: number(1)?,
            tx_bytes: number(8)?,
            tx_packets: number(9)?,
        };
        Some((name.trim_ascii().to_owned(), stats))
    };
    text.lines().filter_map(interface).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_cpu_or_network_counter_files_give_no_statistics() {
        assert_eq!(parse_cpu("nr_periods 0\nnr_throttled 0\n"), None);
        assert_eq!(keyed("kernel_stack 1\nkernel 2\n", "kernel"), Some(2));
        assert!(parse_network("Inter-|   Receive\n eth0: 1 2 3\n:\n").is_empty());
    }
}
