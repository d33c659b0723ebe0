//! Async transfers, and the calls that make it so.

use std::fs;
use std::time::Duration;

use btrfs_ops::{
    Access, Bytes, DeleteOptions, ErrorKind, ReceiveOptions, SendOptions, Subvolume,
    ensure_deleted, ensure_limit, ensure_snapshot, ensure_subvolume, partial_receives,
    receive_async,
};
use tokio::io::AsyncReadExt;

use crate::common::{self, Store, btrfs};

#[test]
fn async_transfers_and_ensure_calls_pass_on_a_node() {
    let tests = [
        "asynchronous::a_dropped_transfer_can_be_repeated_at_once",
        "asynchronous::ensure_calls_tell_whether_they_have_changed_anything",
    ];
    common::run_on_node("btrfs-async", &["256M"], &tests);
}

#[tokio::test]
#[ignore = "runs inside a node"]
async fn a_dropped_transfer_can_be_repeated_at_once() {
    let store = Store::new("async", &[], "");
    let root = store.root();
    let content = Vec::from_iter((0..6_000_000_u32).map(|n| (n % 251) as u8));
    let data = Subvolume::create(&root, "data").unwrap();
    fs::write(store.path.join("data/file"), &content).unwrap();
    let snapshot = data.snapshot(&root, "data.1", Access::ReadOnly).unwrap();
    let into = Subvolume::create(&root, "into").unwrap();
    let (send, receive) = (SendOptions::new(), ReceiveOptions::new());
    let mut stream = Vec::new();
    let sent = snapshot.send_async(&mut stream, &send).await.unwrap();
    assert_eq!(sent.bytes.0, stream.len() as u64);

    // A sink that fails, and a stream that is cut off.
    let (writer, reader) = tokio::io::duplex(1);
    drop(reader);
    let error = snapshot.send_async(writer, &send).await.unwrap_err();
    assert!(error.to_string().contains("to its sink"), "{error}");
    let error = receive_async(&into, &stream[..4_000_000], &receive)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::BadStream, "{error}");

    // The sender falls silent halfway.
    let (_writer, silent) = tokio::io::duplex(1);
    let half = receive_async(&into, (&stream[..4_000_000]).chain(silent), &receive);
    assert!(
        tokio::time::timeout(Duration::from_secs(1), half)
            .await
            .is_err()
    );
    let (writer, reader) = tokio::io::duplex(1 << 16);
    tokio::try_join!(
        snapshot.send_async(writer, &send),
        receive_async(&into, reader, &receive)
    )
    .unwrap();
    assert!(fs::read(store.path.join("into/data.1/file")).unwrap() == content);
    assert!(partial_receives(&into).unwrap().is_empty());

    let error = receive_async(&into, &stream[..], &receive)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");

    for _ in 0..10 {
        let snapshot = data.snapshot(&root, "data.2", Access::ReadOnly).unwrap();
        let (writer, mut reader) = tokio::io::duplex(1);
        tokio::select! {
            sent = snapshot.send_async(writer, &send) => panic!("{sent:?}"),
            _ = reader.read_u8() => {}
        }
        assert!(ensure_deleted(&root, "data.2", &DeleteOptions::new()).unwrap());
    }
}

#[test]
#[ignore = "runs inside a node"]
fn ensure_calls_tell_whether_they_have_changed_anything() {
    let store = Store::new("ensure", &[], "");
    let root = store.root();
    let twice = |call: &dyn Fn() -> btrfs_ops::Result<bool>| {
        assert_eq!([call().unwrap(), call().unwrap()], [true, false])
    };
    twice(&|| ensure_subvolume(&root, "data"));
    let path = store.path.join("data");
    let data = Subvolume::open(&path).unwrap();
    twice(&|| ensure_snapshot(&data, &root, "copy", Access::ReadOnly));
    fs::create_dir(store.path.join("plain")).unwrap();
    for taken in [
        ensure_subvolume(&root, "plain"),
        ensure_snapshot(&root, &root, "copy", Access::ReadOnly),
    ] {
        assert_eq!(taken.unwrap_err().kind(), ErrorKind::AlreadyExists);
    }

    assert!(!ensure_limit(&data, None).unwrap());
    twice(&|| ensure_limit(&data, Some(Bytes(7 << 20))));
    let shown = btrfs(&[
        "qgroup".as_ref(),
        "show".as_ref(),
        "-rf".as_ref(),
        path.as_ref(),
    ]);
    assert!(shown.contains("7.00MiB"), "{shown}");
    twice(&|| ensure_limit(&data, None));
    twice(&|| ensure_deleted(&root, "copy", &DeleteOptions::new()));
}
