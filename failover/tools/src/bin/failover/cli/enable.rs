//! The command lines of `enable` and `disable`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use ha_admin::BackupTarget;
use ha_failover::placement::{Timing, parse_duration};

use super::admin::{Login, pair};

#[derive(Debug, Subcommand)]
pub(crate) enum Enable {
    /// Give all stores a fence device, and test the login from each node.
    Fencing(Fencing),
    /// Hand all stores to failover-agent, with etcd or DRBD 9's quorum. Without options, renew the certificates.
    Automatic(Automatic),
    /// Start the status page, metrics and notifications, and send a test.
    Monitoring {
        /// A receiver: ntfy, alertmanager, slack or webhook with its URL, or run with a program. For a secret URL, write
        /// KIND=@FILE, or only KIND to be asked.
        #[arg(long, value_name = "KIND=URL")]
        notify: Vec<String>,
        /// A file with the bearer token for the receiver.
        #[arg(long, value_name = "FILE", requires = "notify")]
        token_file: Option<PathBuf>,
        #[command(flatten)]
        login: Login,
    },
    /// Schedule snapshots, backups, pruning and restore tests of all stores, and take the first backup.
    Backups {
        /// The target. A host needs only ssh and a shell.
        #[arg(long, value_name = "[[USER@]HOST:]/DIR")]
        to: BackupTarget,
        /// Install no key on the host: root on each node can log in there.
        #[arg(long)]
        own_login: bool,
        #[command(flatten)]
        login: Login,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Fencing {
    /// The address of the device that powers each node off.
    #[arg(value_name = "NODE=ADDRESS", value_parser = pair::<String>)]
    pub(crate) devices: Vec<(String, String)>,
    /// One of the fence-agents, such as fence_ipmilan.
    #[arg(long, value_name = "NAME", required_unless_present = "command")]
    pub(crate) agent: Option<String>,
    /// The user on the devices. The password is asked for, unless it is in a file.
    #[arg(long, value_name = "NAME")]
    pub(crate) username: Option<String>,
    /// A file with the password, for all devices or for that of one node.
    #[arg(long, value_name = "[NODE=]FILE")]
    pub(crate) password_file: Vec<String>,
    /// Another parameter of the agent, for all devices or for that of one node.
    #[arg(long, value_name = "[NODE:]NAME=VALUE", value_parser = pair::<String>)]
    pub(crate) parameter: Vec<(String, String)>,
    /// A program in place of an agent. It is called with `status NODE` and `off NODE`.
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["devices", "agent", "username", "password_file", "parameter"])]
    pub(crate) command: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) login: Login,
}

#[derive(Args, Debug)]
pub(crate) struct Automatic {
    /// Set up etcd on both nodes and this machine, or replace a lost witness by it.
    #[arg(long, group = "engine", value_name = "NAME=ADDRESS", value_parser = pair::<IpAddr>)]
    pub(crate) witness: Option<(String, IpAddr)>,
    /// The port of that etcd; its members use the next one too [default: 12379].
    #[arg(long, requires = "witness")]
    pub(crate) port: Option<u16>,
    /// Add this diskless node, with its address on the replication network, and use DRBD 9's quorum.
    #[arg(long, group = "engine", value_name = "NODE=ADDRESS", value_parser = pair::<IpAddr>)]
    pub(crate) tiebreaker: Option<(String, IpAddr)>,
    /// Use an existing etcd.
    #[arg(long, group = "engine", value_name = "URL,...", value_delimiter = ',')]
    pub(crate) endpoints: Vec<String>,
    /// The CA of its certificates.
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub(crate) ca: Option<PathBuf>,
    /// A client certificate for it.
    #[arg(long, value_name = "FILE", requires_all = ["endpoints", "key"])]
    pub(crate) certificate: Option<PathBuf>,
    /// The key of that certificate.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub(crate) key: Option<PathBuf>,
    /// A user of it. The password is asked for, unless it is in a file.
    #[arg(long, value_name = "NAME", requires = "endpoints")]
    pub(crate) user: Option<String>,
    /// A file with that password.
    #[arg(long, value_name = "FILE", requires = "user")]
    pub(crate) password_file: Option<PathBuf>,
    /// The prefix of this cluster's keys in it [default: /ha-failover].
    #[arg(long, requires = "endpoints")]
    pub(crate) prefix: Option<String>,
    /// Accept that it has fewer than three members.
    #[arg(long, requires = "endpoints")]
    pub(crate) single_witness: bool,
    /// How fast a failure is acted on: relaxed, balanced or fast. Only relaxed has no heartbeat [default: balanced].
    #[arg(long, value_name = "PROFILE")]
    pub(crate) timing: Option<Timing>,
    /// How long a node may stay active without confirmation. Slow machines need more [default: by the timing].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) lease: Option<Duration>,
    /// How long an isolated node's containers stay on the network. With 0s, a failover takes longer, and a stalled
    /// node can never answer beside its successor [default: 7s, if the timing allows it].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) client_lease: Option<Duration>,
    /// Whether a node resets itself if its agent hangs [default: automatic].
    #[arg(long, value_name = "MODE")]
    pub(crate) watchdog: Option<WatchdogMode>,
    #[command(flatten)]
    pub(crate) login: WitnessLogin,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum WatchdogMode {
    Automatic,
    Required,
    Off,
}

#[derive(Args, Debug)]
pub(crate) struct WitnessLogin {
    /// Where ssh reaches root on the witness [default: its address].
    #[arg(long, value_name = "DESTINATION")]
    pub(crate) witness_ssh: Option<String>,
    #[command(flatten)]
    pub(crate) nodes: Login,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Disable {
    /// Remove the fence devices.
    Fencing(Login),
    /// Return to manual failover, and remove the etcd members or the tiebreaker.
    Automatic {
        /// Do not wait for etcd, which is lost for good.
        #[arg(long)]
        etcd_is_gone: bool,
        #[command(flatten)]
        login: WitnessLogin,
    },
    /// Stop the status page, and remove the receivers of notifications.
    Monitoring(Login),
    /// End the schedule. Snapshots and backups stay.
    Backups(Login),
}
