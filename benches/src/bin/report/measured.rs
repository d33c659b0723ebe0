//! The samples of one run, and where it ran.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::{Options, Part};

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Measured {
    pub(crate) command: String,
    pub(crate) commit: String,
    pub(crate) date: String,
    pub(crate) machine: String,
    /// Kernels and programs, as they name themselves.
    pub(crate) versions: Vec<String>,
    /// Rows that were not tried, each with the reason.
    pub(crate) left_out: Vec<String>,
    /// Rows that broke off.
    pub(crate) failed: Vec<String>,
    /// Rows in which the service did not return without an operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unrecovered: Vec<String>,
    pub(crate) rows: Vec<(String, Columns)>,
}

type Columns = Vec<(String, Vec<f64>)>;

impl Measured {
    pub(crate) fn begin(part: Part, options: &Options) -> Result<Self> {
        let processor = sh("sed -n '/^model name/{s/.*: //p;q}' /proc/cpuinfo")?;
        let count = std::thread::available_parallelism()?;
        let kernel = sh("uname -r | cut -d- -f1")?;
        let how = match part {
            _ if options.quick => "--quick ".to_owned(),
            Part::Takeover | Part::Move => format!("--runs {} ", options.runs),
            Part::Alarms => format!("--load {} ", options.load),
            _ => String::new(),
        };
        Ok(Measured {
            command: format!("./measure {how}{}", part.name()),
            commit: options.commit.clone(),
            date: sh("date -u +%F")?,
            machine: format!("{count} x {processor}, Linux {kernel}"),
            versions: versions(part, options)?,
            ..Measured::default()
        })
    }

    pub(crate) fn load(part: Part, dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(part.name()).with_extension("json");
        let read = || match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => anyhow::Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        };
        read().with_context(|| path.display().to_string())
    }

    pub(crate) fn save(&self, part: Part, dir: &Path) -> Result<()> {
        let path = dir.join(part.name()).with_extension("json");
        fs::write(&path, serde_json::to_string(self)? + "\n")
            .with_context(|| path.display().to_string())
    }

    /// Measures a row. Its failure does not cost the hour that the others took.
    pub(crate) fn attempt(&mut self, row: &str, measure: impl FnOnce(&mut Self) -> Result<()>) {
        println!("{row}");
        if let Err(error) = measure(self) {
            eprintln!("{row}: {error:#}");
            self.failed.push(row.to_owned());
        }
    }

    pub(crate) fn leave_out(&mut self, row: &str, why: &str) {
        println!("{row}: left out, {why}");
        self.left_out.push(format!("{row} ({why})"));
    }

    pub(crate) fn add(&mut self, row: &str, column: &str, value: f64) {
        entry(entry(&mut self.rows, row), column).push((value * 1e3).round() / 1e3);
    }

    /// What was run, when and where.
    pub(crate) fn run(&self) -> String {
        format!(
            "{} on {}, commit {}; {}",
            self.command, self.date, self.commit, self.machine
        )
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.rows.iter().map(|(name, _)| name.as_str())
    }

    /// The columns of all rows, each behind the one that was measured before it.
    pub(crate) fn columns(&self) -> Vec<&str> {
        let mut all = Vec::new();
        for (_, columns) in &self.rows {
            let mut next = 0;
            for (name, _) in columns {
                let known = all.iter().position(|known| known == name);
                if known.is_none() {
                    all.insert(next, name.as_str());
                }
                next = known.unwrap_or(next) + 1;
            }
        }
        all
    }

    pub(crate) fn samples(&self, row: &str, column: &str) -> &[f64] {
        let rows = self.rows.iter().filter(|(name, _)| name == row);
        let found = rows
            .flat_map(|(_, all)| all)
            .find(|(name, _)| name == column);
        found.map_or(&[], |(_, samples)| samples)
    }

    /// The least sample that so many in a hundred do not exceed.
    pub(crate) fn percentile(&self, row: &str, column: &str, percent: usize) -> Option<f64> {
        let mut all = self.samples(row, column).to_vec();
        all.sort_by(f64::total_cmp);
        all.get((all.len() * percent).div_ceil(100).checked_sub(1)?)
            .copied()
    }

    pub(crate) fn median(&self, row: &str, column: &str) -> Option<f64> {
        self.percentile(row, column, 50)
    }
}

fn entry<'a, T: Default>(list: &'a mut Vec<(String, T)>, name: &str) -> &'a mut T {
    let at = list
        .iter()
        .position(|(own, _)| own == name)
        .unwrap_or_else(|| {
            list.push((name.to_owned(), T::default()));
            list.len() - 1
        });
    &mut list[at].1
}

fn sh(script: &str) -> Result<String> {
    let output = Command::new("sh").args(["-c", script]).output()?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn versions(part: Part, options: &Options) -> Result<Vec<String>> {
    const KERNEL: &str = "modprobe drbd && echo user-mode Linux $(uname -r) with DRBD $(cat /sys/module/drbd/version)";
    const BTRFS: (&str, &str) = ("btrfs-progs", "btrfs --version");
    const LXC: (&str, &str) = ("lxc", "echo LXC $(lxc-start --version)");
    const ETCD: (&str, &str) = ("etcd-server", "etcd --version | sed 's/ Version://'");
    const UTILS: (&str, &str) = (
        "drbd-utils",
        "drbdadm --version | sed -n 's/^DRBDADM_VERSION=/drbd-utils /p'",
    );
    const MARIADB: (&str, &str) = (
        "mariadb-server-core",
        "echo MariaDB $(mariadbd --version | sed 's/.* Ver //; s/-.*//')",
    );
    const PACEMAKER: (&str, &str) = ("pacemaker", "pacemakerd --version");
    const COROSYNC: (&str, &str) = (
        "corosync",
        "echo Corosync $(corosync -v | cut -s -d\\' -f2)",
    );

    let mut all = vec![sh("rustc --version | cut -d' ' -f1,2")?];
    if part == Part::Send && std::env::var_os("BTRFS_BENCH_DIR").is_some() {
        all.push(sh("btrfs --version | head -n 1")?);
        return Ok(all);
    }
    let programs: &[_] = match part {
        _ if options.quick => &[LXC],
        Part::Takeover => &[LXC, UTILS, ETCD, PACEMAKER, COROSYNC],
        Part::Move => &[LXC, UTILS, PACEMAKER, COROSYNC],
        Part::Alarms | Part::Stores | Part::Containers | Part::Nodes => &[LXC, ETCD],
        Part::State => &[UTILS],
        Part::Database => &[BTRFS, MARIADB],
        Part::Writes | Part::Create | Part::Send => &[BTRFS],
    };
    let mut ask = |drbd9, programs: &[(&str, &str)]| {
        let lab = options
            .lab(drbd9)
            .packages(programs.iter().map(|(package, _)| *package));
        let lab = lab.node("node1", |node| node).start()?;
        for script in [KERNEL]
            .iter()
            .chain(programs.iter().map(|(_, script)| script))
        {
            let said = lab
                .node("node1")
                .run_ok(["sh", "-c", script])?
                .stdout_text();
            all.push(said.lines().next().context(script.to_string())?.to_owned());
        }
        anyhow::Ok(())
    };
    ask(part == Part::Nodes, programs)?;
    if matches!(part, Part::Takeover | Part::Alarms) && options.drbd9().is_some() {
        ask(true, &[])?;
    }
    if part == Part::Takeover && options.drbd9().is_some() {
        all.extend(
            sh("\"$RIVAL_REACTOR\" --version")?
                .lines()
                .take(1)
                .map(str::to_owned),
        );
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_and_percentile_return_measured_samples_without_interpolation() {
        let mut measured = Measured::default();
        for value in (1..=20).rev() {
            measured.add("ours", "ms", value.into());
            measured.add("theirs", "ms", 100.0);
        }
        assert_eq!(measured.median("ours", "ms"), Some(10.0));
        assert_eq!(measured.percentile("ours", "ms", 99), Some(20.0));
        assert_eq!(measured.median("ours", "bytes"), None);
    }
}
