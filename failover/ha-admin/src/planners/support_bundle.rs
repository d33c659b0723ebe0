//! Collects the diagnostics of all nodes into one archive.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use ha_failover::{Placement, Result};
use node_ops::files;
use node_ops::program::{self, Ended};

use crate::base::error::{Context, failed, usage};
use crate::plan::Plan;
use crate::protocol::call;
use crate::session::hosts::Admin;

const ROOT: &str = "support-bundle";

/// File contents by relative path.
type Contents = BTreeMap<String, String>;

/// Writes the status, configuration and logs of all nodes to a `.tar.gz`, without secrets.
///
/// It takes no lock, and works with a broken placement. If a node is unreachable, the archive is
/// written without it and the last step fails.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SupportBundle {
    /// The archive, which must not exist yet.
    pub output: PathBuf,
}

impl SupportBundle {
    /// Names the archive.
    pub fn new(output: impl Into<PathBuf>) -> Self {
        SupportBundle {
            output: output.into(),
        }
    }

    /// Plans the collection. Each step logs in to its node.
    ///
    /// # Errors
    ///
    /// If the archive exists, or its directory does not.
    pub fn plan<'a>(&self, admin: &'a Admin) -> Result<Plan<'a>> {
        let output = std::path::absolute(&self.output).context("invalid output path")?;
        if output.symlink_metadata().is_ok() || !output.parent().is_some_and(Path::is_dir) {
            return Err(usage(format!(
                "{} exists, or its directory does not",
                output.display()
            ))
            .remedy("name a new file with --output"));
        }
        let resources = Placement::load_or_last(&admin.placement, None)
            .map(|p| p.resources)
            .unwrap_or_default();
        let mut nodes: BTreeSet<_> = resources
            .into_iter()
            .flat_map(|r| r.nodes.into_keys())
            .collect();
        nodes.extend(admin.destinations.keys().cloned());
        if !nodes
            .iter()
            .any(|node| drbd_conf::same_host(node, &admin.node))
        {
            nodes.insert(admin.node.clone());
        }
        let mut plan = Plan::new(ROOT, None);
        let collected = Rc::new(RefCell::new(BTreeMap::new()));
        for node in nodes {
            let collected = Rc::clone(&collected);
            plan.step(
                &node.clone(),
                "collect",
                "collect status, configuration and logs",
                move |reporter| {
                    let contents = admin
                        .log_in(&node)
                        .and_then(|host| host.call(call::Diagnostics));
                    collected.borrow_mut().insert(
                        node,
                        contents.inspect_err(|e| reporter.note(format!("left out: {}", e.chain()))),
                    );
                    Ok(())
                },
            );
        }
        plan.step(
            &admin.node,
            "write-archive",
            format!("write {}", output.display()),
            move |_| write(&output, collected.take()),
        );
        Ok(plan)
    }
}

fn write(output: &Path, nodes: BTreeMap<String, Result<Contents>>) -> Result<()> {
    let what = &format!("cannot write {}", output.display());
    let staging = tempfile::tempdir_in(node_ops::paths::resolve(output.parent().unwrap_or(output)))
        .context(what)?;
    let mut missing = Vec::new();
    for (node, contents) in nodes {
        let contents = contents.unwrap_or_else(|e| {
            missing.push(node.clone());
            [("unreachable.txt".to_owned(), e.chain() + "\n")].into()
        });
        for (name, text) in contents {
            let mut path = staging.path().join(ROOT);
            // A node's answer must not name a file outside the archive.
            path.extend(
                [&node, &name]
                    .into_iter()
                    .flat_map(|part| Path::new(part).components())
                    .filter(|c| matches!(c, Component::Normal(_))),
            );
            files::make_dirs(path.parent().unwrap_or(&path), files::PRIVATE_DIR).context(what)?;
            files::replace(&path, text.as_bytes()).context(what)?;
        }
    }
    let mut tar = Command::new("tar");
    tar.args(["-czf", "-", ROOT]).current_dir(&staging);
    let (ran, archive) =
        program::run_for_output(&mut tar, Duration::from_secs(300)).context("cannot run tar")?;
    if !matches!(ran.ended, Ended::Status(status) if status.success()) {
        return Err(failed(format!("{what}: tar failed: {}", ran.said)));
    }
    files::replace(output, &archive).context(what)?;
    if missing.is_empty() {
        return Ok(());
    }
    Err(failed(format!(
        "{} was written, but lacks {}",
        output.display(),
        missing.join(", ")
    ))
    .remedy("run `failover support-bundle` there too, if possible"))
}
