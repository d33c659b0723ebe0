//! The requests to one node, each with the type of its reply. They may hold secrets, so they have no `Debug`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ha_container::export::Export;
use ha_failover::agent::ResourceStatus;
use ha_failover::disarmed::Mode;
use ha_failover::{Finding, Request};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    AuxiliaryFile, BACKUP_TIMEOUT, CommandOutput, Conversion, DiskInfo, EtcdLogin, EtcdMember,
    EtcdRequest, NodeConfig, Restorable, ZeroProgress,
};
use crate::model::backup_program::{self, MoveState, MoveStep, Restored, Selection};
use crate::model::blueprint::{self, ContainerNetwork, CreateContainer, Inspection};
use crate::model::examination::{self, Examination};
use crate::model::files::Files;
use crate::model::generation::Generation;
use crate::model::limits::Limits;
use crate::model::listed_container::ListedContainer;
use crate::model::named::{Contents, NamedFiles, Version};

/// A request whose reply has one type, for the client and for the server.
pub(crate) trait TypedCall {
    type Reply: Serialize + DeserializeOwned;

    fn into_call(self) -> Call;
}

/// Makes a struct and a variant of [`Call`] of each `Name ARGUMENTS -> Reply;`.
macro_rules! calls {
    (
        without_arguments { $($(#[$bare_doc:meta])* $bare:ident -> $bare_reply:ty;)* }
        $(
            $(#[$doc:meta])*
            $name:ident
            $({ $($(#[$attribute:meta])* $field:ident: $field_type:ty),* $(,)? })?
            $(($($item_type:ty),*))?
            -> $reply:ty;
        )*
    ) => {
        /// Any request, as it is on the wire.
        #[derive(Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub(crate) enum Call {
            // With its only field skipped, a variant is a plain string in JSON.
            $($bare(#[serde(skip)] $bare),)*
            $($name($name),)*
        }
        $(
            $(#[$bare_doc])*
            #[derive(Default)]
            pub(crate) struct $bare;
            calls!(@reply $bare, $bare_reply);
        )*
        $(
            $(#[$doc])*
            #[derive(Serialize, Deserialize)]
            pub(crate) struct $name
            $({ $($(#[$attribute])* pub(crate) $field: $field_type),* })?
            $(($(pub(crate) $item_type),*);)?
            calls!(@reply $name, $reply);
        )*
    };
    (@reply $name:ident, $reply:ty) => {
        impl TypedCall for $name {
            type Reply = $reply;

            fn into_call(self) -> Call {
                Call::$name(self)
            }
        }
    };
}

calls! {
    without_arguments {
        ContainerHost -> blueprint::ContainerHost;
        Diagnostics -> BTreeMap<String, String>;
        Inventory -> super::Inventory;
        Preflight -> Vec<String>;
        /// Also takes the node's configuration lock.
        ReadConfig -> NodeConfig;
        Unlock -> ();
        /// Removes the configuration of a node that has left the cluster.
        Retire -> Vec<String>;
        Reload -> Vec<String>;
        ReadAuxiliaryFiles -> Vec<AuxiliaryFile>;
        SshIdentity -> super::SshIdentity;
        Enroll -> ();
        TestFenceDevices -> Vec<String>;
        TestNotification -> Vec<String>;
        SetUpWatchdog -> Vec<String>;
        RemoveWatchdog -> ();
        AgentStatuses -> Vec<ResourceStatus>;
        Arm -> ();
        /// The reply is the script that confines the backup key.
        ForcedCommand -> String;
        /// The reply is the sender's next output in base64, which is empty if there is none yet, and null after its end.
        ReadTransfer -> Option<String>;
        /// Waits for the receiver. The reply lists what the result lacks.
        CloseTransfer -> Vec<String>;
    }

    Facts {
        resource: String,
        /// Also the other users of this container's data.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        removing: Option<String>,
        /// Of those, only the users of its root file system.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        only_root: bool,
    } -> ha_failover::Facts;
    Drbd { resource: String } -> Option<ha_failover::facts::Drbd>;
    Operate { resource: String, request: Box<Request> } -> ();
    Command { arguments: Vec<String>, timeout: Duration } -> CommandOutput;
    /// Returns the settings that the container's archive carries.
    ReadExport(Box<CreateContainer>) -> Option<Export>;
    InspectContainer(Box<CreateContainer>) -> Inspection;
    BuildContainer(Box<CreateContainer>) -> ();
    /// Records that the container is in the placement. The reply lists what the copy lacks.
    FinishContainer { resource: String, name: String } -> Vec<String>;
    Resolves { name: String } -> bool;
    CheckNewStore { address: SocketAddr, mount: PathBuf } -> Vec<Finding>;
    Validate {
        old: Files,
        new: Files,
        /// Whether the backing devices must exist already.
        #[serde(default)]
        check_disks: bool,
    } -> Vec<Finding>;
    Install {
        old: Files,
        new: Files,
        #[serde(default)]
        operation: Option<String>,
    } -> Vec<String>;
    Reconnect { resource: String } -> ();
    Restore { old: Files } -> Vec<String>;
    ReloadAgent { resource: String } -> Vec<String>;
    Commit {
        behind: BTreeSet<String>,
        /// Without them, the files on disk are recorded.
        #[serde(default)]
        files: Option<Files>,
        #[serde(default)]
        generation: Option<Generation>,
        /// The named files that all nodes now have in common.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        versions: BTreeMap<PathBuf, Version>,
    } -> Vec<String>;
    WriteAuxiliaryFiles(Vec<AuxiliaryFile>) -> Vec<String>;
    InspectDisk { path: PathBuf, slot: Option<u32> } -> DiskInfo;
    Format { resource: String, detach: Option<u16>, disks: Vec<super::Format> } -> ();
    Trust(BTreeMap<String, super::SshIdentity>) -> Vec<String>;
    EnableUnits(BTreeSet<String>) -> Vec<String>;
    DisableUnits(BTreeSet<String>) -> ();
    RestartUnit(String) -> ();
    /// Reads these files, and those that the node's own configuration names.
    ReadNamedFiles(BTreeSet<PathBuf>) -> NamedFiles;
    WriteNamedFiles(Contents) -> ();
    /// Creates and removes a file in a directory, through the ssh command line unless that is empty.
    TestTarget { ssh: Vec<String>, dir: String } -> ();
    /// Fails unless a unit that has just been started keeps running.
    RequireRunning(String) -> ();
    /// Takes a snapshot and sends it. The reply lists what the backup lacks.
    BackUp { resource: String } -> Vec<String>;
    /// Ends the monitoring of a store's backup jobs.
    ForgetBackups { resource: String } -> ();
    /// The address from which the node reaches this one.
    AddressFor(IpAddr) -> IpAddr;
    /// Runs a shell script, and replies with its output.
    Script(String) -> String;
    Etcd(EtcdLogin, EtcdRequest) -> Vec<EtcdMember>;
    Disarm {
        mode: Mode,
        /// A failure is then expected, and no error.
        etcd_is_gone: bool,
    } -> ();
    /// Deletes the record in etcd, and returns to manual mode.
    Forget { resource: String, etcd_is_gone: bool } -> ();
    Examine { doctor: bool } -> Examination;
    /// Has a blank device zero itself for a few seconds, from an offset on.
    Zero { device: PathBuf, from: u64 } -> ZeroProgress;
    /// The size of a Btrfs metadata node, if the store is mounted there.
    NodeSize { resource: String } -> Option<u64>;
    /// [`TestTarget`] for a key that the [`ForcedCommand`] confines.
    ProbeTarget { ssh: Vec<String>, dir: String } -> ();
    FindBackups { resource: String, selection: Selection } -> Vec<Restorable>;
    /// The UUIDs of the file systems from which a container was restored or moved.
    FormerStores { resource: String, name: String } -> Vec<String>;
    /// Does the slow part of [`RestoreContainer`], while the container may still run.
    PrepareRestore { resource: String, selection: Selection } -> Vec<String>;
    DiscardRestore { resource: String, name: String } -> ();
    /// Keeps a container stopped until [`FinishContainer`], or until the session ends.
    HoldContainer { resource: String, name: String } -> ();
    /// Restores the one selected container, and leaves it stopped until [`FinishContainer`].
    RestoreContainer { resource: String, selection: Selection } -> Vec<String>;
    /// The reply has the remarks, and what the result lacks.
    RestorePath { resource: String, selection: Selection, path: PathBuf } -> Restored;
    /// The reply has the bridge and the static addresses of the original's first interface.
    InspectClone { resource: String, container: String, name: String } -> ContainerNetwork;
    /// Copies the one selected container, and leaves the copy stopped. `network` is for its first interface.
    CloneContainer {
        resource: String,
        selection: Selection,
        name: String,
        network: Option<ContainerNetwork>
    } -> Vec<String>;
    /// Writes the configuration of a lost cluster into the store.
    KeepConfiguration { resource: String, text: String } -> Vec<String>;
    /// The reply also says whether an interrupted conversion has stopped the container.
    InspectRoot { resource: String, name: String } -> (Conversion, bool);
    /// Makes the root file system of a stopped container a subvolume.
    ConvertRoot {
        resource: String,
        name: String,
        /// It was stopped only for this.
        should_run: bool,
    } -> ();
    DeleteFormerRoot { resource: String, name: String } -> ();
    ListContainers { resource: String } -> Vec<ListedContainer>;
    CheckLimits { resource: String, name: String, limits: Limits } -> Vec<Finding>;
    SetLimits { resource: String, name: String, limits: Limits } -> ();
    /// Turns a store's quotas on, and waits until they have counted.
    CountUsage { resource: String } -> ();
    /// Stops a container, and records that a move is to start it. With `only_if_stopped`, it only changes the reason of a stop.
    StopForMove { resource: String, name: String, only_if_stopped: bool } -> ();
    /// Records that somebody has checked these items of the checklist.
    #[derive(Clone)]
    Tick(BTreeMap<String, examination::Tick>) -> ();
    /// The reply lists the files of a mounted store that are not the project's own.
    StoreContents { resource: String } -> Vec<String>;
    /// The reply has the destination of each container that has begun to move out of a mounted store.
    OutgoingMoves { resource: String } -> BTreeMap<String, String>;
    StoreHolders { resource: String } -> Vec<String>;
    /// Has the agent stop managing a store without containers.
    ReleaseStore { resource: String } -> ();
    /// Deletes this node's records of a store that is down.
    DeleteRecords { resource: String } -> ();
    InspectMove(Box<backup_program::Move>, MoveStep) -> MoveState;
    Move(Box<backup_program::Move>, MoveStep) -> ();
    /// Starts the sender or the receiver of a transfer.
    OpenTransfer(Box<backup_program::Move>, MoveStep) -> ();
    /// Passes the output of [`ReadTransfer`] to the receiver.
    WriteTransfer(String) -> ();
    /// Has the store's record show what its backup target holds now.
    LookAtTarget { resource: String } -> Vec<String>;
}

impl Call {
    /// How long the node may take to answer.
    pub(crate) fn deadline(&self) -> Duration {
        let minutes = |n: u64| Duration::from_secs(n * 60);
        match self {
            // The IDs are mapped and the store is flushed after the root file system is filled.
            Call::BuildContainer(BuildContainer(new)) => new.deadline.saturating_add(minutes(30)),
            Call::Command(Command { timeout, .. }) => timeout.saturating_add(minutes(2)),
            // These have deadlines of their own, for each step, resource or program.
            Call::Operate(_)
            | Call::StopForMove(_)
            | Call::Reload(_)
            | Call::ReloadAgent(_)
            | Call::Preflight(_)
            | Call::Validate(_)
            | Call::ReadExport(_)
            | Call::InspectContainer(_)
            | Call::Diagnostics(_)
            | Call::FindBackups(_)
            | Call::DiscardRestore(_)
            | Call::ListContainers(_)
            | Call::CheckLimits(_)
            | Call::InspectMove(_)
            | Call::WriteTransfer(_)
            | Call::EnableUnits(_)
            | Call::DisableUnits(_)
            | Call::TestFenceDevices(_)
            | Call::Examine(_) => minutes(30),
            Call::BackUp(_)
            | Call::SetLimits(_)
            | Call::CountUsage(_)
            | Call::PrepareRestore(_)
            | Call::RestorePath(_)
            | Call::CloneContainer(_)
            | Call::RestoreContainer(_)
            | Call::ConvertRoot(_)
            | Call::Move(_)
            | Call::CloseTransfer(_)
            | Call::DeleteFormerRoot(_) => BACKUP_TIMEOUT.saturating_mul(2) + minutes(2),
            _ => minutes(5),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn each_shape_of_call_has_the_json_of_the_released_protocol() {
        let resource = "r0".to_owned();
        let login = EtcdLogin {
            endpoints: Vec::new(),
            ca: "a".into(),
            certificate: "b".into(),
            key: "c".into(),
        };
        for (call, json) in [
            (ReadConfig.into_call(), r#""read-config""#),
            (Script("true".into()).into_call(), r#"{"script":"true"}"#),
            (
                Facts {
                    resource,
                    removing: None,
                    only_root: false,
                }
                .into_call(),
                r#"{"facts":{"resource":"r0"}}"#,
            ),
            (
                Etcd(login, EtcdRequest::List).into_call(),
                r#"{"etcd":[{"endpoints":[],"ca":"a","certificate":"b","key":"c"},"list"]}"#,
            ),
        ] {
            assert_eq!(serde_json::to_string(&call).unwrap(), json);
            let decoded: Call = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&decoded).unwrap(), json);
        }
    }
}
