//! The errors of all libraries follow the same conventions.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{self, ErrorKind};
use std::path::Path;

const MISSING: &str = "/nonexistent/object";

/// Checks the error of a call on [`MISSING`], which must have changed nothing.
macro_rules! assert_conventions {
    ($result:expr, $error:ty) => {{
        let error: $error = $result.unwrap_err();
        assert!(!error.operation().is_empty() && !error.may_have_taken_effect());
        assert!(error.target().contains(MISSING), "{error:#?}");
        assert_eq!(format!("{error:?}").lines().count(), 1, "{error:?}");
        let converted = io::Error::from(error);
        assert_eq!(converted.kind(), ErrorKind::NotFound, "{converted}");
        assert!(converted.downcast::<$error>().is_ok());
    }};
}

#[test]
fn a_missing_object_is_named_and_converts_to_not_found() {
    assert_conventions!(btrfs_ops::Subvolume::open(MISSING), btrfs_ops::Error);
    assert_conventions!(node_ops::files::open(Path::new(MISSING)), node_ops::Error);
    assert_conventions!(drbd_conf::Config::load(MISSING), drbd_conf::Error);
    assert_conventions!(
        drbd_md::wipe(&drbd_md::Target::internal(MISSING)),
        drbd_md::Error
    );
}

#[test]
fn a_syntax_error_in_drbd_conf_is_one_line_with_its_position() {
    let error = drbd_conf::Config::parse("resource r0 {\n  nonsense 1;\n}", "x.res").unwrap_err();
    assert_eq!((error.operation(), error.target()), ("load", "x.res"));
    let line = format!("{error:?}");
    assert!(line.contains("x.res:2") && !line.contains('\n'), "{line}");
}

#[test]
fn parse_errors_convert_to_invalid_input() {
    let errors: [io::Error; 4] = [
        "a b".parse::<drbd_nl::ResourceName>().unwrap_err().into(),
        "a b".parse::<drbd_nl::Address>().unwrap_err().into(),
        "a b".parse::<drbd_nl::Role>().unwrap_err().into(),
        drbd_nl::NetOptions::new()
            .set("a b", "1")
            .unwrap_err()
            .into(),
    ];
    assert_eq!(
        errors.map(|error| error.kind()),
        [ErrorKind::InvalidInput; 4]
    );
}

#[test]
fn an_invalid_placement_converts_to_invalid_data() {
    let error = io::Error::from(ha_failover::Placement::parse("=", "text").unwrap_err());
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.downcast::<ha_failover::Error>().is_ok());
}
