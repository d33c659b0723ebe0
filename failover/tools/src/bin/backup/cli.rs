//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use btrfs_ops::retention::Schedule;
use clap::{Args, Parser, Subcommand, ValueEnum};
use ha_backup::FullEvery;
use ha_failover::placement::parse_duration;

/// The hidden command that runs the thaw helper.
pub(crate) const THAW_HELPER: &str = "thaw-if-killed";

/// Backs up LXC containers on Btrfs: snapshots, incremental sends, retention, restores.
///
/// Snapshots are DIR/CONTAINER/TIME, read-only, with the container's configuration in TIME.config, and with snapshots
/// of nested subvolumes as TIME.1, TIME.2 and so on. A target has the same layout: a directory on another Btrfs, a
/// directory of stream files, or either of them on a remote host that is reached through a command.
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
  backup send --from /srv/store1/snapshots --to /backup/store1 --files --via 'ssh nas'
  backup list /var/backups/store1
  backup status /var/backups/store1 --max-age 26h
  backup verify /var/backups/store1
  backup prune /srv/store1/snapshots --policy 14d --dry-run
  backup restore web --from /var/backups/store1 --lxcpath /var/lib/lxc --name web2
  backup restore-test --from /var/backups/store1 --lxcpath /var/lib/lxc
  backup run send r0

Exit status:
  0  success, including an up-to-date target or an empty listing
  1  error: something is missing, damaged or too old; other containers were still processed
  2  usage error
  6  incomplete: the output lists the data that is not backed up";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Freezes containers, takes a snapshot of each, and thaws them.
    Snapshot {
        /// The containers; by default all that run from a subvolume.
        containers: Vec<String>,
        /// The directory that holds the containers.
        #[arg(long, value_name = "DIR")]
        lxcpath: PathBuf,
        /// The directory for the snapshots, on the same file system.
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
        /// Take snapshots of running containers without freezing them.
        #[arg(long)]
        no_freeze: bool,
        /// The timeout for freezing a container (default: 5s), and for thawing it (default: 30s).
        #[arg(long, value_parser = parse_duration, value_name = "TIME")]
        deadline: Option<Duration>,
    },
    /// Sends the snapshots that the target lacks, incrementally where possible.
    Send {
        /// The containers; by default all.
        containers: Vec<String>,
        /// The directory with the snapshots.
        #[arg(long, value_name = "DIR")]
        from: PathBuf,
        #[command(flatten)]
        target: Target,
        /// Start over on a target that held backups and is now missing or empty, such as a replaced disk, or that holds
        /// the backups of another store, which retention then deletes in time.
        #[arg(long)]
        new_target: bool,
    },
    /// Receives from standard input; `send --via` runs this on the remote host.
    Receive {
        /// The directory for the snapshot.
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
        /// The snapshot's name.
        #[arg(long, value_name = "TIME")]
        name: String,
        /// The number of bytes of configuration before the stream.
        #[arg(long, value_name = "N")]
        config_bytes: u64,
    },
    /// Serves backups on standard input and output; `restore --via` runs this on the remote host.
    Serve {
        /// The directory with the snapshots or their stream files.
        #[arg(long, value_name = "DIR")]
        from: PathBuf,
    },
    /// Lists snapshots.
    List {
        /// The directory with the snapshots or their stream files.
        dir: PathBuf,
        /// The containers; by default all.
        containers: Vec<String>,
        #[command(flatten)]
        host: Host,
    },
    /// Shows the age of each container's newest backup and last restore test.
    Status {
        /// The directories with the snapshots or their stream files.
        #[arg(required_unless_present = "settings")]
        dirs: Vec<PathBuf>,
        /// Read the target of these settings, as for `run`, and fail unless each placed container has a current backup there.
        #[arg(long, value_name = "SETTINGS", conflicts_with_all = ["dirs", "max_age", "via", "files"])]
        settings: Option<String>,
        /// Fail if the newest backup is older than this, for example 26h or 2d.
        #[arg(long, value_parser = parse_duration, value_name = "TIME")]
        max_age: Option<Duration>,
        /// Print Prometheus metrics for the node exporter's textfile collector.
        #[arg(long, conflicts_with = "json")]
        metrics: bool,
        #[command(flatten)]
        host: Host,
    },
    /// Reads stream files completely, and checks their checksums, paths and completeness.
    Verify {
        /// Stream files, or directories with stream files.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Deletes the snapshots or stream files that the policy does not keep.
    Prune {
        /// The directory with the snapshots or their stream files.
        dir: PathBuf,
        /// The containers; by default all.
        containers: Vec<String>,
        /// The retention policy, for example "min 2d, 14d 8w *m": everything from the last two days, and the first snapshot of each of the
        /// newest 14 days, of the newest 8 weeks and of all months that have one. With "calendar" before it, it keeps
        /// the same snapshots as btrbk with this policy: "14d" then means today and the 14 days before.
        #[arg(long, value_name = "POLICY")]
        policy: Schedule,
        /// Show what would be deleted, and delete nothing.
        #[arg(long)]
        dry_run: bool,
        /// Keep each container's newest snapshot, whatever the policy says.
        #[arg(long)]
        keep_newest: bool,
        #[command(flatten)]
        target: OptionalTarget,
    },
    /// Creates a container from a snapshot.
    Restore {
        /// The container that was backed up.
        container: String,
        #[command(flatten)]
        source: Source,
        /// The name of the new container.
        #[arg(long, value_name = "NAME")]
        name: String,
    },
    /// Waits for the end of standard input, then thaws containers that a killed `snapshot` has left frozen.
    #[command(name = THAW_HELPER, hide = true)]
    ThawIfKilled,
    /// Tests restores: restores each container temporarily, starts it, and runs a command in it.
    RestoreTest {
        /// The containers; by default all that have snapshots.
        containers: Vec<String>,
        #[command(flatten)]
        source: Source,
        /// The command that must succeed in the container.
        #[arg(long, default_value = "true", value_name = "COMMAND")]
        run: String,
        /// The timeout for starting the container, and for the command.
        #[arg(long, default_value = "60s", value_parser = parse_duration, value_name = "TIME")]
        deadline: Duration,
        /// The store's snapshots, if this is its scheduled test.
        #[arg(skip)]
        sent_from: Option<PathBuf>,
    },
    /// Runs a scheduled job if its store is mounted here, and records the result for `failover status`.
    Run {
        /// The job.
        job: Job,
        /// The settings: NAME for /etc/ha-failover/backup/NAME.conf, or a path.
        settings: String,
    },
    /// Exits with 0 if the store of the settings is mounted here, with 1 if it is not, and with 255 if they are wrong.
    #[command(hide = true)]
    IsMounted { settings: String },
    /// Answers one request of `failover` on standard input.
    #[command(hide = true)]
    Admin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Job {
    Snapshot,
    Send,
    Prune,
    RestoreTest,
}

// The host of the backups that a command reads.
#[derive(Args, Clone, Debug)]
pub(crate) struct Host {
    /// The directory is on a remote host, which this command reaches as for `send`.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) via: Option<String>,
    /// The remote host holds stream files and has only a shell.
    #[arg(long)]
    pub(crate) files: bool,
    /// Fail if the remote host takes this long to reply [default: 15m].
    #[arg(long, requires = "via", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) stall_deadline: Option<Duration>,
}

impl From<&TargetOptions> for Host {
    fn from(options: &TargetOptions) -> Self {
        Self {
            via: options.via.clone(),
            files: options.files,
            stall_deadline: options.stall_deadline,
        }
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Target {
    /// The directory to send to.
    #[arg(long, value_name = "DIR")]
    pub(crate) to: PathBuf,
    #[command(flatten)]
    pub(crate) options: TargetOptions,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct OptionalTarget {
    /// Keep the snapshots that this target lacks, and the newest that it has: the parent of the next send.
    #[arg(long, value_name = "DIR")]
    pub(crate) to: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: TargetOptions,
}

// `send` and `prune` take the same options, so that the timers can share one setting.
#[derive(Args, Clone, Debug)]
pub(crate) struct TargetOptions {
    /// The target holds stream files, on any file system.
    #[arg(long, requires = "to")]
    pub(crate) files: bool,
    /// The command that runs this program on a remote host, for example "ssh host backup"; with --files only the login,
    /// "ssh host". It is split at spaces; the directory may contain spaces.
    #[arg(long, requires = "to", value_name = "COMMAND")]
    pub(crate) via: Option<String>,
    /// The target's retention policy: `prune` applies it there, and `send` skips what it would delete.
    #[arg(long, requires = "to", value_name = "POLICY")]
    pub(crate) target_policy: Option<Schedule>,
    /// Start a new chain of stream files every day, week or month, or never [default: month].
    #[arg(long, requires = "files", value_name = "PERIOD")]
    pub(crate) full_every: Option<FullEvery>,
    /// Fail if the remote host takes this long to accept more data or to reply [default: 15m].
    #[arg(long, requires = "via", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) stall_deadline: Option<Duration>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Source {
    /// The directory with the snapshots or their stream files.
    #[arg(long, value_name = "DIR")]
    pub(crate) from: PathBuf,
    #[command(flatten)]
    pub(crate) host: Host,
    /// The snapshot [default: the newest].
    #[arg(long, value_name = "TIME")]
    pub(crate) snapshot: Option<String>,
    /// The lxcpath to restore into, on Btrfs.
    #[arg(long, value_name = "DIR")]
    pub(crate) lxcpath: PathBuf,
}
