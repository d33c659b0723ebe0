//! Runs named scenarios on shared nodes. `SCENARIO=name[,name]` selects some of them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::times::Stopwatch;

/// A function and its name; [`scenarios!`](crate::scenarios) lists them.
pub type Scenario<'a, T> = (&'static str, &'a dyn Fn(&T));

/// Lists functions for [`run`](crate::scenario::run).
#[macro_export]
macro_rules! scenarios {
    ($($name:ident),+ $(,)?) => {
        &[$((stringify!($name), &|fixture| $name(fixture))),+]
    };
}

/// Runs the scenarios in order on one fixture, and fails with the names of all that failed.
///
/// `boot` creates the fixture, or returns `None` after it has reported a skip. `ensure_healthy` establishes and checks
/// the state that every scenario starts from; it runs after the boot and after each scenario. A failed scenario's
/// fixture is replaced, so one failure does not hide the next.
#[track_caller]
pub fn run<T>(
    boot: impl Fn() -> Option<T>,
    ensure_healthy: impl Fn(&T),
    scenarios: &[Scenario<'_, T>],
) {
    let selected = select(scenarios, &std::env::var("SCENARIO").unwrap_or_default());
    let failed = failures(boot, ensure_healthy, &selected).join(",");
    assert!(
        failed.is_empty(),
        "scenarios failed; rerun this test with SCENARIO={failed}"
    );
}

fn select<'a, T>(all: &[Scenario<'a, T>], wanted: &str) -> Vec<Scenario<'a, T>> {
    if wanted.is_empty() {
        return all.to_vec();
    }
    let names: Vec<_> = all.iter().map(|(name, _)| *name).collect();
    let find = |name| match names.iter().position(|known| *known == name) {
        Some(index) => all[index],
        None => panic!("this test has no scenario {name:?}, only {names:?}"),
    };
    wanted.split(',').map(find).collect()
}

fn failures<T>(
    boot: impl Fn() -> Option<T>,
    ensure_healthy: impl Fn(&T),
    scenarios: &[Scenario<'_, T>],
) -> Vec<&'static str> {
    let mut failed = Vec::new();
    let mut healthy = None;
    for (name, scenario) in scenarios {
        let Some(fixture) = healthy.take().or_else(|| boot().inspect(&ensure_healthy)) else {
            break;
        };
        eprintln!("scenario {name} ...");
        let stopwatch = Stopwatch::start();
        // The closure owns the fixture: dropped during a panic, a lab prints its logs.
        healthy = catch_unwind(AssertUnwindSafe(|| {
            scenario(&fixture);
            ensure_healthy(&fixture);
            fixture
        }))
        .ok();
        let verdict = if healthy.is_some() { "ok" } else { "FAILED" };
        eprintln!("scenario {name}: {verdict} in {:.1?}", stopwatch.stop(name));
        if healthy.is_none() {
            failed.push(*name);
        }
    }
    failed
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn passes(healthy: &Cell<bool>) {
        assert!(healthy.get());
    }

    fn leaves_damage(healthy: &Cell<bool>) {
        healthy.set(false);
    }

    const ALL: &[Scenario<'_, Cell<bool>>] = scenarios![passes, leaves_damage, passes, passes];

    #[test]
    fn scenarios_share_one_cluster_and_boot_a_new_one_only_after_a_failure() {
        let boots = Cell::new(0);
        let boot = || {
            boots.set(boots.get() + 1);
            Some(Cell::new(true))
        };
        assert_eq!(failures(boot, passes, &select(ALL, "")), ["leaves_damage"]);
        assert_eq!(boots.get(), 2);
        assert!(failures(boot, passes, &select(ALL, "passes")).is_empty());
        assert_eq!(boots.get(), 3);
    }

    #[test]
    #[should_panic(expected = "leaves_damage")]
    fn selecting_an_unknown_scenario_panics_and_lists_the_known_ones() {
        select(ALL, "pass");
    }
}
