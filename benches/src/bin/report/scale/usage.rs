//! The CPU time and memory of a process in a node.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result};

use super::cluster::Cluster;

/// CPU times are in ticks of 10 ms.
pub(super) struct Usage {
    pub(super) at: Instant,
    pub(super) own: f64,
    /// Of the children that have ended.
    pub(super) children: f64,
    pub(super) node: f64,
    pub(super) mib: f64,
    /// The name and CPU time of each running thread, by id.
    threads: BTreeMap<String, (String, f64)>,
}

impl Usage {
    pub(super) fn of(cluster: &Cluster, host: &str, pid: u32) -> Result<Self> {
        // A thread may exit in between.
        let script = format!("head -qn 1 /proc/stat /proc/{pid}/stat /proc/{pid}/task/*/stat || :");
        let text = cluster.run(host, &script)?;
        let at = Instant::now();
        let mut lines = text.lines();
        let (node, process) = lines.next().zip(lines.next()).context("no such process")?;
        let thread = |line: &str| {
            let name = field(line, 2)?.trim_matches(['(', ')']).to_owned();
            Ok((field(line, 1)?.to_owned(), (name, sum(line, &[14, 15])?)))
        };
        Ok(Usage {
            at,
            own: sum(process, &[14, 15])?,
            children: sum(process, &[16, 17])?,
            node: sum(node, &[2, 3, 4, 7, 8])?,
            mib: sum(process, &[24])? / 256.0,
            threads: lines.map(thread).collect::<Result<_>>()?,
        })
    }

    /// The percentage of the CPU time since `before` that went to the threads of each name, if it
    /// is at least 10.
    pub(super) fn profile(&self, before: &Usage) -> BTreeMap<&str, f64> {
        let all = self.own - before.own;
        let mut shares = BTreeMap::new();
        for (id, (name, ticks)) in &self.threads {
            let earlier = before.threads.get(id).map_or(0.0, |(_, ticks)| *ticks);
            *shares.entry(name.as_str()).or_insert(0.0) += 100.0 * (ticks - earlier) / all;
        }
        shares.insert("exited threads", 100.0 - shares.values().sum::<f64>());
        shares.retain(|_, share| share.is_finite() && *share >= 10.0);
        shares
    }
}

/// Fields count from 1, as in proc(5).
fn field(line: &str, number: usize) -> Result<&str> {
    let found = line.split_whitespace().nth(number - 1);
    found.with_context(|| format!("no field {number} in `{line}`"))
}

fn sum(line: &str, fields: &[usize]) -> Result<f64> {
    let value = |number: &usize| Ok(field(line, *number)?.parse::<f64>()?);
    fields.iter().map(value).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(own: f64, threads: &[(&str, &str, f64)]) -> Usage {
        let thread = |&(id, name, ticks): &(&str, &str, f64)| (id.into(), (name.into(), ticks));
        Usage {
            at: Instant::now(),
            own,
            children: 0.0,
            node: own,
            mib: 0.0,
            threads: threads.iter().map(thread).collect(),
        }
    }

    #[test]
    fn a_cpu_profile_includes_threads_that_started_or_exited_between_the_samples() {
        let before = usage(50.0, &[("1", "main", 20.0), ("2", "worker", 10.0)]);
        let threads = [
            ("1", "main", 25.0),
            ("2", "worker", 50.0),
            ("3", "worker", 30.0),
        ];
        let after = usage(150.0, &threads);
        let expected = [("exited threads", 25.0), ("worker", 70.0)];
        assert_eq!(after.profile(&before), expected.into());
        assert!(before.profile(&before).is_empty());
    }
}
