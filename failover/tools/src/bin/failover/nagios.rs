//! `failover status --nagios`.

use ha_failover::status::{Overview, rank, survey, with_warnings, worst};
use ha_failover::{Cluster, Result, exit};

use crate::output::Output;

pub(crate) fn run(
    cluster: Result<Cluster>,
    only: Option<&str>,
    local: bool,
    output: &Output,
) -> u8 {
    let worst = cluster.and_then(|cluster| worst_resource(&cluster, only, local));
    let (exit, text) = worst.unwrap_or_else(|e| (exit::ERROR, e.chain()));
    let (state, status) = match exit {
        exit::DONE => ("OK", 0),
        exit::DEGRADED => ("WARNING", 1),
        exit::ERROR => ("UNKNOWN", 3),
        _ => ("CRITICAL", 2),
    };
    // A `|` would start the performance data.
    let text = text.trim_end().replace('|', "/").replace('\n', " ");
    output.say(&format!("FAILOVER {state}: {text}"));
    status
}

/// The exit status and text of the resource with the most severe problem.
fn worst_resource(cluster: &Cluster, only: Option<&str>, local: bool) -> Result<(u8, String)> {
    let worst = if local {
        worst(&with_warnings(cluster, only)?)
            .map(|v| (v.exit, format!("{} {}", v.says, v.degraded.join(". "))))
    } else {
        let (_, overviews) = survey(cluster, only)?;
        overviews
            .iter()
            .map(assess)
            .max_by_key(|(exit, _)| rank(*exit))
    };
    Ok(worst.unwrap_or_default())
}

fn assess(overview: &Overview) -> (u8, String) {
    // For clients, suspended I/O is an outage.
    let exit = if overview.writes_are_held() {
        exit::NOBODY_SERVES
    } else {
        overview.exit
    };
    let problems: Vec<_> = overview.problems().into_iter().map(|p| p.text).collect();
    (
        exit,
        format!("{} {}", overview.summary, problems.join(". ")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspended_io_is_critical_whatever_the_summary_says() {
        let mut overview = testkit::states::state("writes-held")
            .stores
            .remove(0)
            .overview;
        overview.summary.clear();
        assert_eq!(
            (overview.exit, assess(&overview).0),
            (exit::DEGRADED, exit::NOBODY_SERVES)
        );
    }
}
