//! Real nodes on one machine: starts user-mode kernels, connects them by wires,
//! and injects faults.
//!
//! ```no_run
//! use uml_lab::Lab;
//!
//! fn main() -> Result<(), uml_lab::Error> {
//!     let lab = Lab::builder()
//!         .node("node1", |n| n.disk("256M"))
//!         .node("node2", |n| n.disk("256M"))
//!         .wire("repl", |w| w.port("node1", "10.0.254.1/30").port("node2", "10.0.254.2/30"))
//!         .start()?;
//!     let output = lab.node("node1").run(["/bin/uname", "-n"])?;
//!     assert_eq!(output.stdout, b"node1\n");
//!     lab.wire("repl").cut("node1", "node2"); // frames from node1 to node2 are lost
//!     lab.node("node2").kill()?; // node loss
//!     lab.node("node2").boot()?; // on the same disks
//!     Ok(())
//! }
//! ```
//!
//! For tests of software that runs on several machines and depends on their
//! kernels and failures: replication, failover, cluster managers. Each node is
//! a Linux kernel with its own devices, modules, mounts, network and process 1.
//! It sees the files of the host, so a test program runs in a node under the
//! same path as on the host ([`Node::run_test`]). In the node, every user may
//! enter the directories on the way to that program and to its working
//! directory. A node writes only to its memory, its disks, and the directories
//! that it keeps.
//!
//! Needs no root, virtual machines, containers, images, host network or shell
//! scripts. It also works as root, see [Confinement](#confinement).
//!
//! # What a node is
//!
//! - **Root**: an overlay of the host's root, the unpacked packages, and the
//!   layers of [`LabBuilder::layer`], with a tmpfs for writes; or any other
//!   directory tree ([`NodeBuilder::root`]). The node has its own /run,
//!   /dev/shm, /proc, /sys and /dev; there is no udev.
//! - **Disks**: /dev/ubda, /dev/ubdb and so on, sparse files that survive
//!   [`Node::kill`] and [`Node::boot`]; as a [`Disk`] with a volatile cache, or
//!   with faults.
//! - **Network**: `lo`, and one `vecN` with its address for each port of a
//!   wire. The switches learn addresses like real ones.
//! - **Programs** are controlled over a serial line, not over the network, so
//!   this also works for a node that is cut off. Arguments, environment, input,
//!   live output, status, deadline; many at once.
//! - **Power switch**: `/run/lab/power status|off|on NODE`, with the exit codes
//!   of fence agents (status: 0 on, 2 off), available in every node.
//!
//! # Faults
//!
//! | fault | call | what the node sees | how it is done |
//! |---|---|---|---|
//! | node loss | [`Node::kill`], `power off` | nothing; boots with what its disks were given | SIGKILL to all processes of the kernel |
//! | power cut | [`Disk::power_cut`], [`Node::power_cut`] | nothing; boots with what was flushed, and some of the rest by a seed | the disk's cache is the node's memory (a buffered loop device); some of its pages are written before the kill |
//! | hang | [`Node::hang`], [`Node::resume`] | nothing, then its clocks jump; peers see silence | SIGSTOP to the kernel's process |
//! | disk fails | [`Disk::faults`], [`NodeDisk::inject`], [`NodeDisk::inject_at`] with [`DiskFault::Fail`], [`DiskFault::FailWrites`] | EIO, on all of the disk or on a part | tables of dm-error and dm-flakey, changed while in use |
//! | disk lies | the same with [`DiskFault::LoseWrites`] | nothing; writes and flushes are confirmed and gone | dm-flakey |
//! | disk is slow | the same with [`DiskFault::Slow`] | requests take longer | dm-delay |
//! | file system full | [`Node::fill`], [`Node::unfill`] | ENOSPC | a file that takes the room |
//! | wire cut | [`Wire::cut`], [`Wire::cut_all`] | frames do not arrive; no loss of link | the switch drops them, separately for each direction |
//! | wire bad | [`Wire::set`], [`Wire::set_all`] with [`Policy`]: delay, jitter, loss, duplicates, reordering, a rate, flapping | frames late, lost, twice, in another order | the switch, each direction by itself, by a seed |
//! | clock wrong | [`Node::shift_clock`] | another wall clock time, also after a boot | clock_settime in the node |
//!
//! [`Schedule`] plays several faults at given times, from a script or from a
//! seed, which can be repeated.
//!
//! A fault remains until it is healed, also when the node is lost and boots
//! again. Only node loss, power cut and hang end by themselves or with the next
//! boot.
//!
//! # When the lab ends
//!
//! Dropping the [`Lab`] kills all nodes and deletes their files before it
//! returns. If the process ends in another way (panic, ^C, `kill -9`), a keeper
//! process does the same: it is the parent of all kernels and waits until its
//! socket to the lab is closed. If the keeper is killed too, a guard beside
//! each kernel ends it, and the next lab deletes the files. Tests compare
//! processes, mounts, files and sockets before and after each of these cases
//! (`tests/leftovers.rs`).
//!
//! # When a test fails
//!
//! If a panic drops the lab, it prints the end of its [`Timeline`]: operations
//! on nodes and wires, the programs that ran, and the consoles of all nodes,
//! sorted by time. [`LabBuilder::log_dir`], or `LAB_LOG_DIR` in the
//! environment, names a directory for the complete timeline and the consoles.
//! [`Lab::timeline`] returns it at any time, [`Lab::note`] adds a line.
//!
//! # Confinement
//!
//! Root in a node can mount any directory of the host, with the permissions of
//! its kernel's process. For an ordinary user these are the user's own. If root
//! runs the lab, each kernel runs without capabilities, cannot gain any, and
//! has a mount namespace where everything is read-only except for the directory
//! of the node. Mounts of the host that the node does not need are not in that
//! namespace (other disks, images in loop devices), so they can be unmounted
//! and their devices removed while a lab runs; [`NodeBuilder::see`] names
//! further directories that it needs. This protects the host from accidents,
//! e.g. of a test program that is run with `sudo`. It is not a prison for
//! malicious code.
//!
//! # Decisions
//!
//! **A volatile cache instead of a log of writes.** The alternative is to
//! record writes with dm-log-writes and to replay them up to a flush. But that
//! log is written after the writes it describes, so a flush may be confirmed
//! before the log has it, and the log may be incomplete when the power fails. A
//! cache that is lost with the node has no such problem, needs no replay, and
//! is what a real disk has. The disadvantage: the unflushed data that survives
//! is a set of pages, not everything up to some moment; but a real disk does
//! not promise that either.
//!
//! **User-mode Linux**, because it is a real kernel that runs as an ordinary
//! process. The modules under test (DRBD, Btrfs, dm, bridge, veth) are the real
//! ones, a node starts in seconds, a signal is enough to lose it, and it runs
//! without KVM, root or special devices, e.g. in a CI container. Containers
//! share one kernel, so a replicated block device cannot have two ends; virtual
//! machines need images and more time.
//!
//! **The program in the nodes is embedded** in this library: `build.rs`
//! compiles it statically with only `std`, and the lab writes it into the run
//! directory. The alternative, executing the current program again through a
//! call at the start of `main`, does not work for test programs, which have no
//! `main` of their own. This costs about 1.5 MB in each program that uses the
//! lab, and needs static C libraries on the build machine (part of libc6-dev).
//!
//! **Programs are controlled over a serial line** with flow control by this
//! crate. The driver reads one byte at a time towards the node, so larger input
//! goes through a shared directory. The driver also stops reading for ever when
//! the terminal layer throttles it, so the lab never sends that much.
//!
//! # What this crate does not do
//!
//! - Node loss keeps everything that the node wrote to a plain disk, flushed or
//!   not: a missing flush only shows on a disk with [`Disk::power_cut`].
//! - Each node has one processor. System calls take about 50 µs, starting a
//!   program about 50 ms, so compare times only within one node.
//! - Hosts must be x86_64 Linux; packages by name need Debian's apt and
//!   dpkg-deb. On other distributions, provide a kernel by
//!   [`LabBuilder::kernel`] and [`LabBuilder::modules`] (or `LAB_KERNEL` and
//!   `LAB_MODULES`).
//! - Never set a `vecN` down inside a node, because the driver does not bring
//!   it up again.

mod builder;
mod cache;
mod command;
mod disk;
mod embedded;
mod error;
mod inner;
mod keeper;
mod lab;
mod link;
mod node;
mod output;
mod packages;
mod parse;
mod policy;
mod protocol;
mod random;
mod schedule;
mod skip;
mod software;
mod ssh;
mod switch;
mod timeline;
mod wire;

// build.rs compiles the embedded program; this module allows its own tests and
// lints to run.
#[cfg(any(test, clippy))]
#[allow(dead_code, unused_imports, reason = "a program of its own")]
mod agent;

pub use builder::{LabBuilder, NodeBuilder, WireBuilder};
pub use command::{Child, Command, DEFAULT_DEADLINE, OutputReader};
pub use disk::{Disk, DiskFault};
pub use error::{Error, ErrorKind, Result};
pub use lab::Lab;
pub use node::{Node, NodeDisk};
pub use output::Output;
pub use packages::unpack_packages;
pub use policy::Policy;
pub use schedule::{Action, Menu, Schedule};
pub use skip::{skip, skip_unless_required};
pub use software::prerequisites;
pub use ssh::Ssh;
pub use timeline::{Entry, EntryKind, Timeline};
pub use wire::Wire;

// The README's examples are compiled with the documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
