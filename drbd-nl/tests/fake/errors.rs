//! What every error tells: its call and object, its effect, and one readable line.

use super::*;
use drbd_nl::{Address, Error};
use std::fmt::{Debug, Display};

fn names(error: &Error) -> (&str, &str) {
    let (operation, target) = (error.operation(), error.target());
    assert!(
        error
            .to_string()
            .starts_with(&format!("{operation} {target}: ")),
        "{error}"
    );
    (operation, target)
}

/// Takes r0 down without an answer; repeats it if a busy machine sent nothing in time.
fn unanswered_down(pair: &Pair) -> Outcome {
    pair.cluster.ignore_next("node1");
    let down = || pair.nodes[0].down(&r0(), Duration::from_millis(100)).ok();
    std::iter::repeat_with(down)
        .take(100)
        .flatten()
        .next()
        .unwrap()
}

#[test]
fn an_unknown_outcome_is_an_error_that_may_have_taken_effect() {
    let error = unanswered_down(&Pair::in_sync(Dialect::V84))
        .done()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unknown);
    assert!(error.may_have_taken_effect());
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::TimedOut);
}

#[test]
fn the_error_of_a_failed_query_names_the_operation_and_the_resource() {
    let pair = Pair::in_sync(Dialect::V9);
    let drbd = &pair.nodes[0];
    let (mut all, mut one) = (drbd.watch().unwrap(), drbd.watch_only([r0()]).unwrap());
    let mut events = drbd.events().unwrap().only([r0()]);
    pair.cluster.unload_module("node1");
    while events.try_next().unwrap().is_some() {}
    events.request_state().unwrap();
    for (error, expected) in [
        (drbd.clone().reopen().err(), ("open", "DRBD")),
        (drbd.snapshot(TIMEOUT).err(), ("snapshot", "all resources")),
        (drbd.watch_only([r0()]).err(), ("watch", "r0")),
        (
            all.wait_for(TIMEOUT, |_| true).err(),
            ("watch", "all resources"),
        ),
        (all.wait_sync(&r0(), TIMEOUT).err(), ("wait-sync", "r0")),
        (one.refresh().err(), ("watch", "r0")),
        (events.next_event(TIMEOUT).err(), ("events", "r0")),
    ] {
        let error = error.unwrap();
        assert_eq!(names(&error), expected);
        assert!(!error.may_have_taken_effect(), "{error}");
    }
}

#[test]
fn refusals_have_no_effect_and_convert_to_io_errors() {
    use io::ErrorKind as Io;
    let pair = Pair::in_sync(Dialect::V9);
    let check = |kind: Io, effect: bool| {
        let error = pair.nodes[0].secondary(&r0(), TIMEOUT).unwrap_err();
        assert_eq!(error.may_have_taken_effect(), effect, "{error}");
        let converted = io::Error::from(error);
        assert_eq!(converted.kind(), kind, "{converted}");
        assert_eq!(names(&converted.downcast().unwrap()), ("secondary", "r0"));
    };
    for (code, kind) in [
        (158, Io::NotFound),
        (161, Io::AlreadyExists),
        (162, Io::InvalidInput),
        (-12, Io::ResourceBusy),
        (-2, Io::Other),
    ] {
        pair.cluster.refuse_next("node1", code, []);
        check(kind, false);
    }
    for (errno, kind, effect) in [
        (libc::EPERM, Io::PermissionDenied, false),
        (libc::EOPNOTSUPP, Io::Unsupported, false),
        (libc::ENOENT, Io::Unsupported, false),
        // Perhaps only the answer failed.
        (libc::ENOMEM, Io::OutOfMemory, true),
    ] {
        pair.cluster.fail_next("node1", errno);
        check(kind, effect);
    }
}

#[test]
fn a_change_that_fails_half_way_reports_that_it_may_have_taken_effect() {
    let pair = Pair::in_sync(Dialect::V9);
    let drbd = &pair.nodes[0];
    let missing = drbd.down(&"r1".parse().unwrap(), TIMEOUT).unwrap_err();
    assert!(!missing.may_have_taken_effect());
    pair.cluster.set_open("node1", Minor(0), true);
    assert!(
        drbd.down(&r0(), TIMEOUT)
            .unwrap_err()
            .may_have_taken_effect()
    );

    // The first attempt disconnects before the demotion is refused.
    pair.cluster.cut("node1", "node2");
    let plan = drbd.snapshot(TIMEOUT).unwrap().resources[0].discard_plan(&connection(0));
    for effect in [true, false] {
        let discard =
            drbd.discard_local_data(plan.as_ref().unwrap(), None, NetOptions::new(), TIMEOUT);
        let error = discard.unwrap_err();
        assert_eq!(
            (error.kind(), error.may_have_taken_effect()),
            (ErrorKind::Busy, effect)
        );
    }
}

#[test]
fn debug_output_of_an_error_is_one_line_and_pretty_printed_output_has_the_fields() {
    fn check(error: impl Debug + Display, kind: &str, field: &str) {
        let line = error.to_string().replace('\n', "\\n");
        assert_eq!(format!("{error:?}"), format!("{line} [{kind}]"));
        assert!(
            format!("{error:#?}").contains(&format!("\n    {field}: ")),
            "{error:#?}"
        );
    }
    let pair = Pair::new(Dialect::V9);
    pair.cluster.refuse_next("node1", -12, ["two\nlines"]);
    check(
        pair.nodes[0].down(&r0(), TIMEOUT).unwrap_err(),
        "Busy",
        "cause",
    );
    check(
        ResourceName::new("a b").unwrap_err(),
        "InvalidName",
        "reason",
    );
    check("a\nb".parse::<Role>().unwrap_err(), "UnknownWord", "word");
    check(
        "x".parse::<Address>().unwrap_err(),
        "InvalidAddress",
        "text",
    );
    check(
        NetOptions::new().set("x", "1").unwrap_err(),
        "UnknownName",
        "name",
    );
    check(
        NetOptions::new().set("protocol", "D").unwrap_err(),
        "InvalidValue",
        "value",
    );
    for (options, kind) in [
        (NetOptions::new().tls(true), "Unsupported"),
        (NetOptions::new().ko_count(u32::MAX), "OutOfRange"),
    ] {
        let connect = Operation::Connect {
            connection: connection(0),
            name: None,
            options: options.into(),
        };
        check(
            connect.check(Dialect::V84, None).unwrap_err(),
            kind,
            "option",
        );
    }
}

#[test]
fn a_cloned_handle_outlives_the_original_and_needs_its_own_reopen_after_a_module_reload() {
    let pair = Pair::in_sync(Dialect::V9);
    let mut drbd = Drbd::with_connector(pair.cluster.node("node1"))
        .unwrap()
        .clone();
    let clone = drbd.clone();
    assert_eq!(
        clone.snapshot(TIMEOUT).unwrap(),
        drbd.snapshot(TIMEOUT).unwrap()
    );
    pair.cluster.unload_module("node1");
    pair.cluster.load_module("node1");
    drbd.reopen().unwrap();
    assert_eq!(drbd.snapshot(TIMEOUT).unwrap().resources, []);
    assert_eq!(
        clone.down(&r0(), TIMEOUT).unwrap_err().kind(),
        ErrorKind::ModuleNotLoaded
    );
}
