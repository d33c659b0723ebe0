//! What a command line of `failover` or `backup` asks for, according to the manual.

use std::collections::BTreeMap;

/// A container, by store and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub(crate) store: String,
    pub(crate) name: String,
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.store, self.name)
    }
}

/// A directory with backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    /// `None` for the node that runs the command.
    pub(crate) host: Option<String>,
    pub(crate) dir: String,
    /// `None` for the newest.
    pub(crate) time: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Changes nothing, whatever its result.
    Query,
    /// A query whose exit status is a verdict on one store, or on all.
    Status(Option<String>),
    /// Writes this archive.
    Bundle(String),
    /// Leaves containers and their files alone.
    Housekeeping,
    /// Makes a node the active one of a store. `None` is the standby.
    Switch {
        store: String,
        to: Option<String>,
    },
    /// Makes the node that runs it the active one.
    Serve(String),
    /// May move any store, and keeps all in service.
    Move,
    /// Moves the stores of this node to the one that runs it.
    TakeOver(String),
    /// Moves all stores off this node.
    Drain(String),
    /// Ends the service of a store, or of all, on the node that runs it.
    Halt(Option<String>),
    /// Takes a replica or a protection away until the operator returns it.
    Suspend,
    /// Gives up one replica's writes, and the service that runs on it.
    Discard,
    HandBack(String),
    Adopt(String),
    CreateStore(String),
    /// Returns when the replicas of a store, or of all, are in sync.
    Synchronize(Option<String>),
    Verify,
    Apply,
    /// Turns fencing, automatic failover, monitoring or backups on or off, and restarts no container.
    Set {
        feature: String,
        on: bool,
    },
    /// Creates a container from the tree in this directory, or from an archive of it.
    Create {
        id: Id,
        image: String,
        archive: bool,
        start: bool,
    },
    Remove {
        id: Id,
        erase: bool,
    },
    Convert(Id),
    /// Changes a container's limits, which are in its configuration.
    Limit(Id),
    /// Moves a container to another store.
    Relocate {
        id: Id,
        to: Id,
    },
    /// A backup takes the container's place.
    Replace(Id),
    /// One path comes back, and the container is neither stopped nor started.
    RestorePath(Id),
    Start(Id),
    Stop(Id),
    Restart(Id),
    Snapshot {
        id: Id,
        name: String,
    },
    DeleteSnapshot {
        id: Id,
        name: String,
    },
    Rollback {
        id: Id,
        name: String,
        keep_as: Option<String>,
    },
    RestoreSnapshot {
        id: Id,
        name: String,
        into: Id,
    },
    /// Copies a container as it is now.
    Clone {
        id: Id,
        into: Id,
    },
    /// Sends backups, or takes them of containers of this store.
    Backup(Option<String>),
    /// Deletes backups, but not the newest.
    Prune,
    Restore {
        container: String,
        source: Source,
        into: Id,
    },
    RestoreTest {
        container: String,
        source: Source,
    },
}

/// The options that take a value.
const VALUED: &str = "--accept --address --archive --attest --config --deadline --declare-data-current --disk \
    --drbd-option --erase --fail-held-writes --fence-command --from --into --keep --keep-as --lxcpath --max-age --mount \
    --name --output --overwrite-peers --policy --promote-unfenced --rate --reason --rootfs --run --snapshot --to --via \
    --victim --what-if --command --endpoints --notify --ready --timing --tiebreaker --watchdog --witness \
    --by --cpus --memory --tick";

#[derive(Clone, Debug)]
pub(crate) struct CommandLine {
    /// The program and its subcommand, such as `failover switch`.
    pub(crate) name: String,
    arguments: Vec<String>,
    options: BTreeMap<String, String>,
}

impl CommandLine {
    /// `None` unless the script is one command of the product.
    pub(crate) fn parse(script: &str) -> Option<Self> {
        let mut words = shlex::split(script)?
            .into_iter()
            .take_while(|word| word != "--");
        let program = words
            .next()
            .filter(|it| it == "failover" || it == "backup")?;
        let (mut arguments, mut options) = (Vec::new(), BTreeMap::new());
        while let Some(word) = words.next() {
            if VALUED.split(' ').any(|option| option == word) {
                options.insert(word, words.next().unwrap_or_default());
            } else if word.starts_with('-') {
                options.insert(word, String::new());
            } else {
                arguments.push(word);
            }
        }
        let subcommand = (!arguments.is_empty()).then(|| arguments.remove(0))?;
        Some(CommandLine {
            name: format!("{program} {subcommand}"),
            arguments,
            options,
        })
    }

    pub(crate) fn has(&self, option: &str) -> bool {
        self.options.contains_key(option)
    }

    fn option(&self, name: &str) -> Option<String> {
        self.options.get(name).cloned()
    }

    /// Whether the operator accepts that writes to a store are lost.
    pub(crate) fn accepts_a_loss(&self) -> bool {
        self.name == "failover resolve-split-brain" || self.has("--declare-data-current")
    }

    /// Whether the operator accepts that a replica's blocks are overwritten.
    pub(crate) fn accepts_overwriting(&self) -> bool {
        self.accepts_a_loss()
            || ["--accept", "--overwrite-peers"]
                .iter()
                .any(|it| self.has(it))
    }

    /// `None` for a command that the model does not know.
    pub(crate) fn request(&self) -> Option<Request> {
        let optional = |n: usize| self.arguments.get(n).cloned();
        let argument = |n| optional(n).unwrap_or_default();
        let value = |name| self.option(name).unwrap_or_default();
        let named = |name| Id {
            store: argument(0),
            name,
        };
        let (store, id) = (argument(0), named(argument(1)));
        let source = || Source {
            host: (self.option("--via")).and_then(|via| via.split(' ').nth(1).map(str::to_owned)),
            dir: value("--from"),
            time: self.option("--snapshot"),
        };
        Some(match self.name.split_once(' ')? {
            ("failover", "status" | "watch") if self.has("--here") || self.has("--nagios") => {
                Request::Query
            }
            ("failover", "status" | "watch") => Request::Status(optional(0)),
            ("failover", "init") if !self.has("--check") && !self.has("--print") => {
                Request::Housekeeping
            }
            ("failover", "checklist") if self.has("--tick") => Request::Housekeeping,
            (
                "failover",
                "why" | "history" | "plan" | "explain" | "snapshots" | "space" | "peer-key"
                | "shell" | "init" | "checklist" | "containers" | "logs" | "check-machines",
            )
            | ("backup", "list" | "status" | "verify") => Request::Query,
            ("failover", "verify" | "scrub") if self.has("--last") => Request::Query,
            ("failover", "support-bundle") => Request::Bundle(value("--output")),
            (
                "failover",
                "up" | "prepare" | "partition" | "initialize" | "reload" | "grow" | "scrub"
                | "resync" | "arm" | "resume" | "remove-store",
            ) => Request::Housekeeping,
            ("backup", "prune") => Request::Prune,
            ("backup", "run") if argument(0) == "prune" => Request::Prune,
            ("backup", "run") if argument(0) == "snapshot" => Request::Backup(Some(argument(1))),
            ("backup", "snapshot") => {
                Request::Backup(value("--into").split('/').nth(2).map(str::to_owned))
            }
            ("failover", "enable" | "disable") => Request::Set {
                feature: argument(0),
                on: self.name.ends_with("enable"),
            },
            ("failover", "switch") if self.has("--from") => Request::Drain(value("--from")),
            ("failover", "switch") if self.has("--all") => Request::Move,
            ("failover", "switch") => Request::Switch {
                store,
                to: self.option("--to"),
            },
            ("failover", "start" | "takeover" | "handover") => Request::Serve(store),
            ("failover", "maintenance") if argument(1) == "on" => Request::Drain(argument(0)),
            ("failover", "drill" | "boot" | "maintenance" | "evacuate" | "balance") => {
                Request::Move
            }
            ("failover", "takeover-all") => Request::TakeOver(argument(0)),
            ("failover", "stop" | "release") => Request::Halt(Some(store)),
            ("failover", "shutdown") => Request::Halt(optional(0)),
            ("failover", "down" | "disarm" | "wipe-metadata") => Request::Suspend,
            ("failover", "resolve-split-brain") => Request::Discard,
            ("failover", "hand-back") => Request::HandBack(store),
            ("failover", "adopt") => Request::Adopt(store),
            ("failover", "create") => Request::CreateStore(store),
            ("failover", "replace-disk" | "replace-node") if self.has("--no-wait") => {
                Request::Housekeeping
            }
            ("failover", "wait-sync" | "replace-disk") => Request::Synchronize(Some(store)),
            ("failover", "replace-node") => Request::Synchronize(None),
            ("failover", "verify") => Request::Verify,
            ("failover", "apply") => Request::Apply,
            ("failover", "create-container") => Request::Create {
                id,
                image: (self.option("--rootfs"))
                    .unwrap_or_else(|| value("--archive").replace(".tar", "")),
                archive: self.has("--archive"),
                start: !self.has("--no-start"),
            },
            ("failover", "remove-container") => Request::Remove {
                id,
                erase: self.has("--erase"),
            },
            ("failover", "convert-container") => Request::Convert(id),
            ("failover", "move-container") => Request::Relocate {
                id,
                to: Id {
                    store: value("--to"),
                    name: argument(1),
                },
            },
            ("failover", "set-container") => Request::Limit(id),
            ("failover", "restore") if self.has("--path") => Request::RestorePath(id),
            ("failover", "restore") => Request::Replace(id),
            ("failover", "start-container") => Request::Start(id),
            ("failover", "stop-container") => Request::Stop(id),
            ("failover", "restart") => Request::Restart(id),
            ("failover", "snapshot") => Request::Snapshot {
                id,
                name: value("--name"),
            },
            ("failover", "delete-snapshot") => Request::DeleteSnapshot {
                id,
                name: argument(2),
            },
            ("failover", "rollback") => Request::Rollback {
                id,
                name: argument(2),
                keep_as: self.option("--keep-as"),
            },
            ("failover", "restore-snapshot") => Request::RestoreSnapshot {
                id,
                name: argument(2),
                into: named(value("--into")),
            },
            ("failover", "clone") => Request::Clone {
                id,
                into: named(argument(2)),
            },
            ("backup", "send" | "run") => Request::Backup(None),
            ("backup", "restore") => Request::Restore {
                container: argument(0),
                source: source(),
                into: Id {
                    store: value("--lxcpath")
                        .split('/')
                        .nth(2)
                        .unwrap_or_default()
                        .to_owned(),
                    name: value("--name"),
                },
            },
            ("backup", "restore-test") => Request::RestoreTest {
                container: argument(0),
                source: source(),
            },
            _ => return None,
        })
    }
}

impl Request {
    /// Whether it must leave everything as it is.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Query | Self::Status(_) | Self::Bundle(_) | Self::RestoreTest { .. }
        )
    }

    /// Whether it may stop a store.
    pub(crate) fn halts(&self) -> bool {
        matches!(self, Self::Halt(_) | Self::Discard | Self::HandBack(_))
    }

    /// Whether the service may stay down after a later fault, until the operator acts.
    pub(crate) fn pauses(&self) -> bool {
        self.halts() || *self == Self::Suspend
    }

    /// The container that it may stop.
    pub(crate) fn stops(&self) -> Option<&Id> {
        match self {
            Self::Remove { id, .. }
            | Self::Stop(id)
            | Self::Convert(id)
            | Self::Relocate { id, .. }
            | Self::Replace(id)
            | Self::Restart(id)
            | Self::Rollback { id, .. } => Some(id),
            _ => None,
        }
    }
}
