//! Checks the DRBD, Btrfs and LXC configuration of a cluster. The checked files are never changed.
//!
//! ```no_run
//! use tools::doctor::{self, Options};
//!
//! let mut options = Options::default();
//! options.trees.push(("node1".into(), "copies/node1".into()));
//! for finding in doctor::check(&options)?.findings {
//!     println!("[{}] {}", finding.code, finding.message);
//! }
//! # Ok::<(), doctor::Error>(())
//! ```

mod checks;
mod codes;
mod commands;
mod error;
mod files;
mod fix;
mod lxc;
mod lxc_checks;
mod network;
mod nodes;
mod report;
mod requirements;
mod tree;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use drbd_conf::Drbdadm;
use ha_failover::placement::Placement;

pub use codes::CODES;
pub use error::Error;
pub use report::{DrbdVersion, Finding, Fix, Position, Report, Severity};

/// What to check. The default is the running cluster, which needs root.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Node names, each with a directory that holds the node's files at their usual paths. If
    /// empty, the files are read from this node and, over ssh, from its peers.
    pub trees: Vec<(String, PathBuf)>,
    /// The placement file. Without trees it defaults to the installed one.
    pub placement: Option<PathBuf>,
    /// A file with the setup commands to check, one `NODE: COMMAND` per line.
    pub commands: Option<PathBuf>,
    /// A new or empty directory for corrected copies, which are then checked instead. Use it with `trees`:
    /// the files of running nodes are masked.
    pub fix_into: Option<PathBuf>,
    /// The DRBD version. By default it is detected from the loaded module or the files.
    pub drbd: Option<DrbdVersion>,
    /// The `N` of the drbd-utils 9.N used with DRBD 9.
    pub drbd_utils: u16,
    /// The path of `drbd-helper`, for the preflight check of a running node.
    pub helper: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            trees: Vec::new(),
            placement: None,
            commands: None,
            fix_into: None,
            drbd: None,
            drbd_utils: 22,
            helper: None,
        }
    }
}

/// Runs all checks.
///
/// # Errors
///
/// Fails if input cannot be read or corrections cannot be written. Problems in the configuration
/// and unreachable peers are findings instead.
pub fn check(options: &Options) -> Result<Report, Error> {
    let mut running = None;
    let mut named = options.trees.clone();
    let placement = match &options.placement {
        _ if named.is_empty() => {
            let default = Path::new(ha_failover::placement::DEFAULT_PATH);
            let nodes = nodes::LiveNodes::collect(
                options.placement.as_deref().unwrap_or(default),
                options.helper.as_deref(),
            )?;
            named.clone_from(&nodes.trees);
            let placement = nodes.cluster.as_ref().map(|c| c.placement().clone());
            running = Some(nodes);
            placement
        }
        Some(path) => Some(Placement::load(path)?),
        None => None,
    };
    let resources = placement.iter().flat_map(|p| &p.resources);
    let lxcpaths: BTreeSet<PathBuf> = resources.map(|r| r.lxcpath.clone()).collect();
    let mut trees = BTreeMap::new();
    for (name, dir) in &named {
        if trees
            .insert(name.clone(), tree::Tree::read(name, dir, &lxcpaths)?)
            .is_some()
        {
            return Err(Error::DuplicateTree(name.clone()));
        }
    }
    let reader = reader(options, &trees);
    let mut findings = Vec::new();
    for tree in trees.values() {
        findings.extend(versions::drbd(tree)?);
    }
    // Running nodes check these themselves. Corrected copies lack the hooks and scripts, so the originals count.
    if running.is_none() {
        findings.extend(requirements::findings(&trees, placement.as_ref()));
    }
    let mut fixed = None;
    if let Some(into) = &options.fix_into {
        fixed = Some(fix::write(&trees, into, reader)?);
        for (name, tree) in &mut trees {
            *tree = tree::Tree::read(name, &into.join(name), &lxcpaths)?;
        }
    }
    let commands = match &options.commands {
        Some(path) => commands::read(path, trees.keys().map(String::as_str))?,
        None => Vec::new(),
    };
    findings.extend(checks::all(&trees, reader, placement.as_ref(), &commands));
    if let Some(running) = running {
        running.merge_into(&mut findings);
    }
    findings.sort_by(|a, b| (a.severity, &a.evidence).cmp(&(b.severity, &b.evidence)));
    findings.dedup();
    let mut report = Report {
        nodes: named.into_iter().map(|(name, _)| name).collect(),
        findings,
        drbd: match reader {
            Drbdadm::V84 => DrbdVersion::V84,
            _ => DrbdVersion::V9,
        },
        errors: 0,
        warnings: 0,
        fixed,
    };
    report.count();
    Ok(report)
}

/// The drbdadm that will read the files.
fn reader(options: &Options, trees: &BTreeMap<String, tree::Tree>) -> Drbdadm {
    let v9 = Drbdadm::V9 {
        utils: options.drbd_utils,
    };
    let configs = || {
        trees
            .values()
            .filter_map(|t| t.drbd.as_ref()?.as_ref().ok())
    };
    let all_read = |reader| configs().all(|c| c.is_read_by(reader));
    let module_version = || node_ops::modules::version("drbd").ok().flatten();
    let loaded = options.trees.is_empty().then(module_version).flatten();
    match options.drbd {
        Some(DrbdVersion::V84) => Drbdadm::V84,
        Some(DrbdVersion::V9) => v9,
        None if loaded
            .as_ref()
            .is_some_and(|version| version.starts_with("9.")) =>
        {
            v9
        }
        None if loaded.is_some() => Drbdadm::V84,
        None if !all_read(Drbdadm::V84) && all_read(v9) => v9,
        None => Drbdadm::V84,
    }
}
