//! Figures come with their validity, alarms follow the state, and routine work raises none.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use btrfs_ops::{
    Access, Accounting, Alarm, Bytes, DeleteOptions, Deleted, ErrorKind, HealthProbe, QgroupId,
    Subvolume, assign_qgroup, create_qgroup, delete, delete_many, enable_quotas, limit_qgroup,
    qgroups, sync, wait_quota_rescan,
};
use nix::mount::umount;

use crate::common::{self, DEADLINE, SECOND, Store, run};

#[test]
fn alarm_quota_and_deletion_tests_pass_on_a_node() {
    common::run_on_node(
        "btrfs-effects",
        &["512M", "512M"],
        &[
            "effects::a_mirror_without_one_disk_raises_an_alarm",
            "effects::routine_work_raises_no_alarm_and_leaves_no_quota_group",
            "effects::a_snapshot_into_a_group_keeps_the_limits_of_others",
            "effects::stopped_accounting_is_reported_until_a_rescan",
            "effects::several_subvolumes_are_deleted_up_to_a_mounted_one",
            "effects::setting_a_flag_keeps_the_compression_algorithm",
        ],
    );
}

const GROUP: QgroupId = QgroupId {
    level: 1,
    number: 7,
};

fn alarms(store: &Store) -> Vec<Alarm> {
    HealthProbe::new(&store.path)
        .unwrap()
        .look()
        .unwrap()
        .alarms
}

fn write(store: &Store, path: &str, mib: usize) -> std::io::Result<()> {
    let mut file = File::create(store.path.join(path))?;
    file.write_all(&vec![7; mib << 20])?;
    file.sync_all()
}

/// Quotas are on, [`GROUP`] exists, and the subvolume `image` shares its data with a snapshot.
fn with_quotas(name: &str) -> (Store, Subvolume) {
    let store = Store::new(name, &[], "");
    let root = store.root();
    assert_eq!(
        wait_quota_rescan(&root, DEADLINE).unwrap_err().kind(),
        ErrorKind::NotFound
    );
    enable_quotas(&root, false).unwrap();
    create_qgroup(&root, GROUP).unwrap();
    let image = Subvolume::create(&root, "image").unwrap();
    write(&store, "image/data", 2).unwrap();
    image.snapshot(&root, "shared", Access::ReadOnly).unwrap();
    wait_quota_rescan(&root, DEADLINE).unwrap();
    (store, image)
}

#[test]
#[ignore = "runs inside a node"]
fn a_mirror_without_one_disk_raises_an_alarm() {
    let mut store = Store::new(
        "mirror",
        &["-d", "raid1", "-m", "raid1", SECOND],
        "device=/dev/ubdb",
    );
    assert_eq!(alarms(&store), []);
    let path = store.path.clone();
    umount(&path).unwrap();
    run(Command::new("wipefs").args(["-a", SECOND]));
    run(Command::new("btrfs").args(["device", "scan", "--forget"]));
    store.mount(&path, "degraded");
    assert_eq!(alarms(&store), [Alarm::DeviceMissing]);
}

#[test]
#[ignore = "runs inside a node"]
fn routine_work_raises_no_alarm_and_leaves_no_quota_group() {
    let (store, image) = with_quotas("routine");
    let root = store.root();
    let groups = || {
        Vec::from_iter(
            qgroups(&root)
                .unwrap()
                .unwrap()
                .iter()
                .map(|group| group.id),
        )
    };
    let before = groups();
    for _ in 0..3 {
        image.snapshot(&root, "pruned", Access::ReadWrite).unwrap();
        write(&store, "pruned/more", 1).unwrap();
        sync(&root).unwrap();
        delete(&root, "pruned", &DeleteOptions::new().cleaned(DEADLINE)).unwrap();
        assert_eq!(alarms(&store), []);
        sync(&root).unwrap();
        assert_eq!(alarms(&store), []);
    }
    assert_eq!(groups(), before);

    // A deletion that does not wait leaves the group to a later one.
    for name in ["first", "second"] {
        Subvolume::create(&root, name).unwrap();
    }
    let first = delete(&root, "first", &DeleteOptions::new()).unwrap();
    btrfs_ops::wait_cleaned(&root, first.id().unwrap(), DEADLINE).unwrap();
    sync(&root).unwrap();
    delete(&root, "second", &DeleteOptions::new().durable()).unwrap();
    assert!(!groups().contains(&first.id().unwrap().into()));
}

#[test]
#[ignore = "runs inside a node"]
fn a_snapshot_into_a_group_keeps_the_limits_of_others() {
    let (store, image) = with_quotas("limits");
    let root = store.root();
    let tenant = Subvolume::create(&root, "tenant").unwrap().id().unwrap();
    limit_qgroup(&root, tenant.into(), Some(Bytes(12 << 20)), None).unwrap();
    let member = image
        .snapshot_in_qgroups(&root, "copy", Access::ReadWrite, &[GROUP])
        .unwrap();
    let rescanned = || {
        common::until("the rescan has ended", || {
            !btrfs_ops::quota_rescan_runs(&root).unwrap()
        });
        sync(&root).unwrap();
        assert_eq!(alarms(&store), []);
    };
    rescanned();
    // The second one stops the rescan that the first has begun.
    for name in ["of-member", "again"] {
        member.snapshot(&root, name, Access::ReadWrite).unwrap();
    }
    rescanned();
    let written = (0..40).try_for_each(|n| {
        sync(&root).unwrap();
        write(&store, &format!("tenant/{n}"), 1)
    });
    assert_eq!(written.unwrap_err().raw_os_error(), Some(libc::EDQUOT));
}

#[test]
#[ignore = "runs inside a node"]
fn stopped_accounting_is_reported_until_a_rescan() {
    let (store, image) = with_quotas("stopped");
    let root = store.root();
    let group = || {
        *qgroups(&root)
            .unwrap()
            .unwrap()
            .iter()
            .find(|it| it.id == GROUP)
            .unwrap()
    };
    assert!(assign_qgroup(&root, image.id().unwrap().into(), GROUP, true).unwrap());
    sync(&root).unwrap();
    assert_eq!(group().accounting, Accounting::Inconsistent);
    assert_eq!(alarms(&store), [Alarm::QuotasInconsistent]);
    wait_quota_rescan(&root, DEADLINE).unwrap();
    assert_eq!(group().accounting, Accounting::Current);
    assert!(group().referenced >= Bytes(2 << 20));
    assert_eq!(alarms(&store), []);
}

#[test]
#[ignore = "runs inside a node"]
fn several_subvolumes_are_deleted_up_to_a_mounted_one() {
    let mut store = Store::new("many", &[], "");
    let root = store.root();
    for name in ["a", "b", "c", "mounted", "e"] {
        Subvolume::create(&root, name).unwrap();
    }
    store.mount("/mnt/many-mounted".as_ref(), "subvol=mounted");
    let options = DeleteOptions::new().absent_is_success().durable();
    let deleted = delete_many(&root, ["a", "absent", "b"], &options).unwrap();
    assert_eq!(
        Vec::from_iter(deleted.into_iter().map(Deleted::id).map(|id| id.is_some())),
        [true, false, true]
    );
    let error = delete_many(&root, ["c", "mounted", "e"], &options).unwrap_err();
    assert!(error.may_have_taken_effect(), "{error}");
    let mut left = Vec::from_iter(
        fs::read_dir(&store.path)
            .unwrap()
            .map(|it| it.unwrap().file_name()),
    );
    left.sort();
    assert_eq!(left, ["e", "mounted"]);
}

#[test]
#[ignore = "runs inside a node"]
fn setting_a_flag_keeps_the_compression_algorithm() {
    const NO_DUMP: u32 = 0x40;
    let store = Store::new("flags", &[], "");
    let path = store.path.join("file");
    File::create(&path).unwrap();
    xattr::set(&path, "btrfs.compression", b"zstd").unwrap();
    let file = confined_fs::Dir::open(&store.path)
        .unwrap()
        .inode("file")
        .unwrap();
    let flags = confined_fs::Flags::from_bits(file.flags().unwrap().bits() | NO_DUMP);
    file.set_flags(flags).unwrap();
    assert_eq!(
        xattr::get(&path, "btrfs.compression").unwrap().unwrap(),
        b"zstd"
    );
}
