//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use btrfs_ops::retention::Schedule;
use clap::{Args, Parser, Subcommand};

/// Backs up LXC containers on Btrfs: snapshots, incremental sends, retention, restores.
///
/// Snapshots are DIR/CONTAINER/TIME, read-only, with the container's configuration in TIME.config, and with snapshots
/// of nested subvolumes as TIME.1, TIME.2 and so on. A target has the same layout: a directory on another Btrfs, a
/// directory of stream files, or a directory on another machine that is reached through a command.
#[derive(Debug, Parser)]
#[command(name = "backup", version, max_term_width = 100, after_help = AFTER)]
pub(crate) struct Cli {
    /// Print one JSON document.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const AFTER: &str = "\
Examples:
  backup snapshot --lxcpath /srv/store1/containers --into /srv/store1/snapshots
  backup send --from /srv/store1/snapshots --to /var/backups/store1 --files
  backup list /var/backups/store1
  backup status /var/backups/store1 --max-age 26h
  backup verify /var/backups/store1
  backup prune /srv/store1/snapshots --policy 14d --dry-run
  backup restore web --from /var/backups/store1 --lxcpath /var/lib/lxc --name web2
  backup restore-test --from /var/backups/store1 --lxcpath /var/lib/lxc

Exit status:
  0  done: all of it, or the target has it already; an empty directory was listed
  1  error, of all or of some, which are named; the others are done. A container, snapshot or
     directory that was named is not there; a stream file is damaged
  2  usage
  6  done, but incomplete: the missing parts are named";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Freezes containers, takes a snapshot of each, and thaws them.
    Snapshot {
        /// The containers; by default all that run from a subvolume.
        containers: Vec<String>,
        /// Where the containers are.
        #[arg(long, value_name = "DIR")]
        lxcpath: PathBuf,
        /// The directory for the snapshots, on the same file system.
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
        /// Takes snapshots of running containers without freezing them.
        #[arg(long)]
        no_freeze: bool,
        /// How long freezing a container may take.
        #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
        deadline: Duration,
    },
    /// Sends the snapshots that the target lacks, as differences if possible.
    Send {
        /// The containers; by default all.
        containers: Vec<String>,
        /// Where the snapshots are.
        #[arg(long, value_name = "DIR")]
        from: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// Receives from standard input; `send --via` runs this on the other machine.
    Receive {
        /// The directory for the snapshot.
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
        /// Its name.
        #[arg(long, value_name = "TIME")]
        name: String,
        /// The number of bytes of configuration before the stream.
        #[arg(long, value_name = "N")]
        config_bytes: u64,
    },
    /// Lists snapshots.
    List {
        /// The directory with the snapshots or their stream files.
        dir: PathBuf,
        /// The containers; by default all.
        containers: Vec<String>,
    },
    /// Tells how old the newest copy of each container is, and when one was last restored as a test.
    Status {
        /// The directories with the snapshots or their stream files.
        #[arg(required = true)]
        dirs: Vec<PathBuf>,
        /// It is an error if the newest copy is older, for example 26h.
        #[arg(long, value_parser = duration, value_name = "TIME")]
        max_age: Option<Duration>,
        /// Print it as metrics of Prometheus, for the textfile collector of its node exporter.
        #[arg(long, conflicts_with = "json")]
        metrics: bool,
    },
    /// Reads stream files completely, and checks their checksums, paths and completeness.
    Verify {
        /// Stream files, or directories with stream files.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Deletes the snapshots or stream files that the policy does not keep.
    Prune {
        /// Where they are.
        dir: PathBuf,
        /// The containers; by default all.
        containers: Vec<String>,
        /// For example "min 2d, 14d 8w *m": everything from the last two days, and the first snapshot of each of the
        /// newest 14 days, of the newest 8 weeks and of all months that have one. With "calendar" before it, it keeps
        /// the same snapshots as btrbk with this policy: "14d" then means today and the 14 days before.
        #[arg(long, value_name = "POLICY")]
        policy: Schedule,
        /// Says what it would do.
        #[arg(long)]
        dry_run: bool,
        /// Always keeps the newest snapshot that this target has too: the next difference needs it.
        #[command(flatten)]
        target: OptionalTarget,
    },
    /// Creates a container from a snapshot.
    Restore {
        #[command(flatten)]
        what: What,
        /// The name of the new container.
        #[arg(long, value_name = "NAME")]
        name: String,
    },
    /// Waits for the end of standard input, then thaws containers that a killed `snapshot` has left frozen.
    #[command(name = crate::frozen::WATCH, hide = true)]
    ThawIfKilled,
    /// Tests restores: creates a temporary container of each, starts it, and runs a command in it.
    RestoreTest {
        /// The containers; by default all that have snapshots.
        containers: Vec<String>,
        #[command(flatten)]
        source: Source,
        /// The command that must succeed in the container.
        #[arg(long, default_value = "true", value_name = "COMMAND")]
        run: String,
        /// The maximum duration for its start, and for the command.
        #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
        deadline: Duration,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// The directory to send to.
    #[arg(long, value_name = "DIR")]
    pub(crate) to: PathBuf,
    /// Write stream files to this directory, on any file system.
    #[arg(long, conflicts_with = "via")]
    pub(crate) files: bool,
    /// The command that runs this program on another machine, for example "ssh host backup". It is split at blanks; the
    /// directory may contain blanks.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) via: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct OptionalTarget {
    /// A target; the newest snapshot that it also has is kept.
    #[arg(long, value_name = "DIR")]
    pub(crate) to: Option<PathBuf>,
    /// It has stream files.
    #[arg(long, requires = "to", conflicts_with = "via")]
    pub(crate) files: bool,
    /// Reach the target through this command.
    #[arg(long, requires = "to", value_name = "COMMAND")]
    pub(crate) via: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct What {
    /// The container of the snapshot.
    pub(crate) container: String,
    #[command(flatten)]
    pub(crate) source: Source,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Source {
    /// The directory with the snapshots or their stream files.
    #[arg(long, value_name = "DIR")]
    pub(crate) from: PathBuf,
    /// The snapshot [default: the newest].
    #[arg(long, value_name = "TIME")]
    pub(crate) snapshot: Option<String>,
    /// Where containers are.
    #[arg(long, value_name = "DIR")]
    pub(crate) lxcpath: PathBuf,
}

fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("{text:?} is not like 500ms, 30s, 5m or 2h");
    let digits = text.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?;
    let number: u64 = text[..digits].parse().map_err(|_| wrong())?;
    let milliseconds = match &text[digits..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(wrong()),
    };
    number
        .checked_mul(milliseconds)
        .map(Duration::from_millis)
        .ok_or_else(wrong)
}
