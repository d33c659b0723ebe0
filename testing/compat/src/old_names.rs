//! The former names of types still compile. Those of structs give a warning, and those of enums keep
//! their variant imports.
#![deny(unfulfilled_lint_expectations)]

macro_rules! assert_deprecated {
    ($($name:ty),* $(,)?) => {$(
        #[expect(deprecated, reason = "a user of this name must get a warning")]
        const _: Option<&$name> = None;
    )*};
}

assert_deprecated!(
    ha_failover::PeerSays,
    ha_failover::journal::Past,
    ha_failover::node::Glance,
    ha_failover::watch::Figures,
    ha_failover::watch::Look,
    ha_failover::watch::Picture,
    ha_failover::watch::Sync,
    lxc_rs::Ahead,
    lxc_rs::Judge,
    lxc_rs::Known,
);

use ha_failover::{Lasting::*, Suppose::*, What::*};
use lxc_rs::Now::*;
