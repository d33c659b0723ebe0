//! Snapshots, incremental backups and restore of LXC containers on Btrfs.
