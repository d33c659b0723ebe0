//! The values of the released exit statuses. `cargo semver-checks` compares only their names.

use ha_failover::exit;

const _: () = {
    assert!(exit::DONE == 0);
    assert!(exit::ERROR == 1);
    assert!(exit::USAGE == 2);
    assert!(exit::REFUSED == 3);
    assert!(exit::UNDONE == 4);
    assert!(exit::UNKNOWN == 5);
    assert!(exit::INCOMPLETE == 6);
    assert!(exit::DEGRADED == 10);
    assert!(exit::NOBODY_SERVES == 11);
    assert!(exit::SPLIT_BRAIN == 12);
    assert!(exit::CANNOT_TELL == 13);
};
