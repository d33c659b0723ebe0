//! Forwards to `testkit`.

pub(crate) use testkit::schema::assert_fit;
