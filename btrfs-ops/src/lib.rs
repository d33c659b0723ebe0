//! Btrfs subvolumes and snapshots by ioctl.
//!
//! ```no_run
//! use btrfs_ops::{Access, DeleteOptions, Scope, Subvolume};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let store = Subvolume::open("/srv/store1")?;
//! let rootfs = Subvolume::create(&store, "rootfs")?;
//! rootfs.snapshot(&store, "before-upgrade", Access::ReadOnly)?;
//! for subvolume in btrfs_ops::list(&store, Scope::Below)?.subvolumes {
//!     println!("{} {}", subvolume.info.id, subvolume.path.display());
//! }
//! btrfs_ops::delete(&store, "before-upgrade", &DeleteOptions::new().durable())?;
//! # Ok(())
//! # }
//! ```
//!
//! # Overview
//!
//! | task | items |
//! |---|---|
//! | create, snapshot, inspect | [`Subvolume`], [`SubvolumeInfo`], [`info()`], [`is_subvolume`] |
//! | list | [`list()`] (all at once), [`subvolumes`] (one by one), [`SubvolumeTree`] (indexed), [`by_id`] |
//! | delete | [`delete()`], [`delete_by_id`], [`delete_many`], [`delete_nested`], [`remove_tree`], [`DeleteOptions`], [`wait_cleaned`] |
//! | roll back atomically | [`exchange`] |
//! | snapshot several subvolumes | [`snapshot_group`], [`Freeze`], [`Subvolume::snapshot_nested`] |
//! | send | [`Subvolume::send`], [`SendOptions`], [`incremental()`], [`Progress`] |
//! | receive | [`receive()`], [`ReceiveOptions`], [`partial_receives`], [`stream`] |
//! | prune snapshots | the module `retention` |
//! | make it so, and learn whether that changed anything | [`ensure_subvolume`], [`ensure_snapshot`], [`ensure_limit`], [`ensure_deleted`] |
//! | monitor | [`HealthProbe`], [`space`], [`devices`], [`device_stats`], [`filesystem_info`] |
//! | maintain | [`resize()`], [`scrub`], [`balance`], [`block_use`], [`sync`], [`label`], [`default_subvolume`] |
//! | quotas | [`enable_quotas`], [`qgroups`], [`limit_qgroup`], [`assign_qgroup`], [`wait_quota_rescan`], [`Quotas`] |
//! | errors | [`Error`], [`ErrorKind`], [`Error::may_have_taken_effect`] |
//!
//! # From btrfs-progs
//!
//! The search also finds the main calls by their command, such as `btrfs send`.
//!
//! | `btrfs` | calls |
//! |---|---|
//! | `subvolume create`, `snapshot`, `show` | [`Subvolume::create`], [`Subvolume::snapshot`], [`Subvolume::info`] |
//! | `subvolume list` | [`subvolumes`], [`list()`], [`SubvolumeTree`] |
//! | `subvolume delete`, `sync` | [`delete()`], [`delete_by_id`], [`delete_many`], [`delete_nested`], [`wait_cleaned`] |
//! | `subvolume get-default`, `set-default` | [`default_subvolume`], [`set_default_subvolume`] |
//! | `property set ro` | [`Subvolume::make_read_only`], [`Subvolume::make_writable`] |
//! | `send`, `send -p`, `receive` | [`Subvolume::send`], [`incremental()`], [`receive()`] |
//! | `receive --dump` | [`stream`] |
//! | `filesystem show`, `usage`, `label` | [`filesystem_info`], [`devices`], [`space`], [`label`], [`set_label`] |
//! | `filesystem resize`, `sync` | [`resize()`], [`sync`] |
//! | `device stats` | [`device_stats`] |
//! | `scrub start`, `status`, `cancel` | [`scrub_all`], [`scrub`], [`scrub_status`], [`scrub_cancel`] |
//! | `balance start`, `status`, `pause`, `resume`, `cancel` | [`balance`], [`balance_status`], [`balance_pause`], [`balance_resume`], [`balance_cancel`] |
//! | `quota enable`, `disable`, `rescan` | [`enable_quotas`], [`disable_quotas`], [`rescan_quotas`], [`wait_quota_rescan`] |
//! | `qgroup show`, `create`, `destroy`, `assign`, `limit` | [`qgroups`], [`create_qgroup`], [`remove_qgroup`], [`assign_qgroup`], [`limit_qgroup`] |
//! | `inspect-internal rootid`, `subvolid-resolve`, `inode-resolve`, `logical-resolve` | [`subvolume_id`], [`by_id`], [`Subvolume::inode_path`], [`block_use`] |
//!
//! | feature | adds |
//! |---|---|
//! | `decompress` (default) | [`receive()`] decompresses the data that the kernel does not accept compressed |
//! | `retention` (default) | the module `retention` |
//! | `tokio` | `Subvolume::send_async` and `receive_async` |
//! | `serde` | `Serialize` and `Deserialize` for state and errors |
//! | `tracing` | a `debug` event for each change, and a `trace` event for each query |
//!
//! Functions take descriptors, so that a path that changes meanwhile cannot
//! lead them elsewhere. `*_path` functions open the directory of a path. Names
//! are bytes and are checked before they are passed to the kernel. If the
//! kernel has a privileged and an unprivileged way, the first is tried before
//! the second, and each function documents what it needs.
//!
//! # Calls block
//!
//! The kernel has no timeouts for these requests, so any call can wait for as
//! long as the device suspends I/O, as DRBD does during fencing. Only
//! [`wait_cleaned`], [`wait_quota_rescan`] and deletions with [`DeleteOptions::cleaned`] take a timeout, and keep it in that case too.
//! In async code, use `spawn_blocking`, except for `send_async` and `receive_async`.
//!
//! # What this crate does not do
//!
//! It does not create or mount file systems, does not add, replace or remove
//! devices, and starts no program.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(target_os = "linux"))]
compile_error!("btrfs-ops works only on Linux");

#[cfg(feature = "tokio")]
mod asynchronous;
mod blocks;
mod call;
mod content;
mod deadline;
mod delete;
mod descriptor;
mod ensure;
mod error;
mod filesystem;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod group;
mod health;
mod incremental;
mod info;
mod list;
mod listing;
mod maintain;
mod mounts;
mod nested;
mod progress;
mod quota;
mod receive;
mod resize;
#[cfg(feature = "retention")]
pub mod retention;
mod roots;
mod search;
mod send;
pub mod stream;
mod subvolume;
#[cfg(feature = "serde")]
mod text;
mod tree;
mod types;
mod uapi;
mod walk;

#[cfg(feature = "tokio")]
pub use asynchronous::receive_async;
pub use blocks::{BlockUse, DeviceMap, Extent, FileRef, block_use, block_users, extents};
pub use content::{Content, InodeItem};
pub use delete::{
    DeleteOptions, Deleted, delete, delete_by_id, delete_many, delete_path, mounts_below,
};
pub use ensure::{ensure_deleted, ensure_limit, ensure_snapshot, ensure_subvolume};
pub use error::{Error, ErrorKind, MountedAt, Result};
pub use filesystem::{
    BlockGroupKind, Device, DeviceStats, FilesystemInfo, Profile, Space, SpaceGroup, device_stats,
    devices, filesystem_info, label, set_label, space, start_sync, sync, wait_cleaned, wait_sync,
};
pub use group::{Freeze, GroupSnapshot, Member, snapshot_group};
pub use health::{Alarm, Capabilities, Health, HealthProbe};
pub use incremental::{Common, Relation, SendPlan, Unusable, incremental};
pub use info::{Access, SubvolumeInfo};
#[doc(hidden)]
pub use list::list_by_walking;
pub use list::{IdState, by_id, list};
pub use listing::{Listed, Listing, Method, Scope, Unreachable};
pub use maintain::{
    BalanceFilter, BalanceStatus, ScrubCounters, balance, balance_cancel, balance_pause,
    balance_resume, balance_status, default_subvolume, scrub, scrub_all, scrub_cancel, scrub_from,
    scrub_range, scrub_status, set_default_subvolume,
};
pub use nested::{NestedSnapshot, delete_nested, delete_nested_path, exchange, remove_tree};
pub use progress::Progress;
pub use quota::{
    Accounting, Qgroup, Quota, Quotas, assign_qgroup, create_qgroup, disable_quotas, enable_quotas,
    limit_qgroup, qgroup_members, qgroups, quota_rescan_runs, remove_qgroup, rescan_quotas,
    wait_quota_rescan,
};
pub use receive::{
    Partial, ReceiveOptions, Received, ReceivedOnto, ReceivedSubvolume, origin, partial_receives,
    receive, remove_partial_receives,
};
pub use resize::{Resized, Size, resize};
pub use send::{Estimate, SendOptions, SendStream, Sent};
pub use subvolume::{ReceivedUuid, Subvolume, info, is_subvolume, subvolume_id};
pub use tree::SubvolumeTree;
pub use types::{Bytes, Generation, QgroupId, SubvolId, Uuid};
pub use walk::{Subvolumes, subvolumes};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
