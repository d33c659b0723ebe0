#![allow(clippy::unwrap_used, reason = "tests")]
//! The conventions that the core crates share.

use btrfs_ops::*;

#[test]
fn handles_options_and_errors_can_be_sent_to_another_thread() {
    fn send<T: Send + 'static>() {}
    fn clone<T: Clone + Send + 'static>() {}
    send::<(
        Subvolume,
        Subvolumes,
        SendStream,
        GroupSnapshot,
        NestedSnapshot,
    )>();
    clone::<(
        Error,
        Listing,
        SubvolumeTree,
        HealthProbe,
        Progress,
        DeviceMap,
    )>();
    clone::<(DeleteOptions, SendOptions, ReceiveOptions, BalanceFilter)>();

    let error = std::thread::spawn(|| Subvolume::open("/proc").unwrap_err());
    let error = error.join().unwrap();
    assert_eq!(error.operation(), "open subvolume");
    assert_eq!(error.target(), "/proc");
    assert!(!error.may_have_taken_effect());
}

#[cfg(feature = "tracing")]
#[test]
fn changes_are_logged_at_debug_level_and_queries_at_trace_level() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .without_time()
        .with_writer(log.reopen().unwrap())
        .finish();
    let proc = std::fs::File::open("/proc").unwrap();
    tracing::subscriber::with_default(subscriber, || {
        Subvolume::create(&proc, "new").unwrap_err();
        info(&proc).unwrap_err();
    });
    let log = std::fs::read_to_string(log.path()).unwrap();
    let lines: Vec<_> = log.lines().collect();
    let expected = [
        r#"DEBUG btrfs_ops::call: operation="create subvolume" object="/proc/new" error="#,
        r#"TRACE btrfs_ops::call: operation="subvolume info" object="/proc" error="#,
    ];
    assert_eq!(lines.len(), expected.len(), "{log}");
    for (line, expected) in lines.iter().zip(expected) {
        assert!(line.starts_with(expected), "{log}");
    }
}
