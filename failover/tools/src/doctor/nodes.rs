//! Collects the files and preflight findings of this node and, over ssh, of its peers.

use std::path::{Path, PathBuf};

use ha_failover::setup::{self, Checked, SetupFile};
use ha_failover::{Cluster, Code};

use super::error::{Error, Result};
use super::report::{Finding, Severity};

/// Temporary copies of the nodes' files.
pub(super) struct LiveNodes {
    dir: tempfile::TempDir,
    pub(super) trees: Vec<(String, PathBuf)>,
    /// The placement, if there is one that can be used.
    pub(super) cluster: Option<Cluster>,
    /// Findings about the running systems.
    findings: Vec<Finding>,
}

/// Whether a node's own finding says what one about its files says under another code.
fn repeats(own: &Finding, of_files: &Finding) -> bool {
    let mut rules = ha_core::model::readiness::TABLE.iter();
    rules.any(|rule| own.code == rule.code.as_str() && rule.in_files == Some(&of_files.code))
}

impl LiveNodes {
    pub(super) fn collect(placement: &Path, helper: Option<&Path>) -> Result<LiveNodes> {
        let dir = tempfile::tempdir().map_err(|e| Error::io(&std::env::temp_dir(), e))?;
        let mut nodes = LiveNodes {
            dir,
            trees: Vec::new(),
            cluster: None,
            findings: Vec::new(),
        };
        let name = nodes.load(placement, helper)?;
        let cluster = nodes.cluster.clone();
        let files = setup::files(cluster.as_ref())?;
        nodes.add(&name, &files)?;
        let Some(cluster) = cluster else {
            return Ok(nodes);
        };
        let mut here = setup::check(&cluster, true)?;
        for (node, set_up) in setup::others(&cluster) {
            match set_up {
                Ok(set_up) => {
                    nodes.add(&node, &set_up.files)?;
                    // This node has summarized the peer's preflight, which the peer now reports itself.
                    let theirs = || set_up.checked.iter().flat_map(|c| &c.findings);
                    for checked in &mut here {
                        checked
                            .findings
                            .retain(|f| f.subject != node || theirs().all(|t| t.code != f.code));
                    }
                    nodes.add_preflight(&node, set_up.checked);
                }
                Err(e) => {
                    let code = Code::NodeNotReached.as_str();
                    let remedy = e.hint().unwrap_or("run `doctor` on that node");
                    let message = format!("configuration not checked: {}", e.chain());
                    for checked in &mut here {
                        checked
                            .findings
                            .retain(|f| f.code != Code::NodeNotReached || f.subject != node);
                    }
                    nodes.add_finding(code, Severity::Warning, &node, message, remedy);
                }
            }
        }
        nodes.add_preflight(&name, here);
        Ok(nodes)
    }

    /// Reads the placement, and gives this node's name.
    fn load(&mut self, placement: &Path, helper: Option<&Path>) -> Result<String> {
        let host = node_ops::host::hostname()?;
        let host = host.to_string_lossy().into_owned();
        if !placement.exists() {
            let text = format!(
                "{} does not exist, so only this node is checked",
                placement.display()
            );
            let remedy = "create it with `failover init`";
            self.add_finding("no-placement", Severity::Warning, &host, text, remedy);
            return Ok(host);
        }
        match Cluster::load(placement) {
            Ok(cluster) => {
                let cluster = match helper {
                    Some(helper) => cluster.with_helper(helper),
                    None => cluster,
                };
                let name = cluster.name().to_owned();
                self.cluster = Some(cluster);
                Ok(name)
            }
            Err(e) => {
                let remedy = e.hint().unwrap_or("correct the file");
                self.add_finding(
                    "placement-unusable",
                    Severity::Error,
                    &host,
                    e.chain(),
                    remedy,
                );
                Ok(host)
            }
        }
    }

    fn add(&mut self, node: &str, files: &[SetupFile]) -> Result<()> {
        let tree = self.dir.path().join(node);
        node_ops::files::make_dirs(&tree, node_ops::files::PRIVATE_DIR)?;
        setup::write(files, &tree).map_err(|source| Error::NodeFiles {
            node: node.to_owned(),
            source,
        })?;
        self.trees.push((node.to_owned(), tree));
        Ok(())
    }

    fn add_finding(
        &mut self,
        code: &str,
        severity: Severity,
        node: &str,
        message: String,
        remedy: &str,
    ) {
        self.findings.push(Finding {
            code: code.into(),
            severity,
            node: Some(node.to_owned()),
            message,
            evidence: Vec::new(),
            remedy: remedy.into(),
        });
    }

    fn add_preflight(&mut self, node: &str, checked: Vec<Checked>) {
        let findings = checked.into_iter().flat_map(|c| c.findings);
        self.findings
            .extend(findings.map(|finding| Finding::of_node(node, finding)));
    }

    /// Merges the nodes' own findings, and replaces temporary paths with the real ones.
    pub(super) fn merge_into(mut self, findings: &mut Vec<Finding>) {
        for finding in findings.iter_mut() {
            for (_, tree) in &self.trees {
                let tree = format!("{}/", tree.display());
                for text in [&mut finding.message, &mut finding.remedy] {
                    *text = text.replace(&tree, "/");
                }
                for place in &mut finding.evidence {
                    place.file = place.file.replace(&tree, "/");
                }
            }
        }
        // Of two equivalent findings, keep the one with a file position.
        let advice = Code::DrbdConfAdvice.as_str();
        self.findings.retain(|own| {
            let same = |f: &Finding| f.node == own.node && (f.code == own.code || repeats(own, f));
            own.code != advice && !findings.iter().any(same)
        });
        // A finding about the node comes once for each resource.
        for own in self.findings {
            if !findings.contains(&own) {
                findings.push(own);
            }
        }
    }
}
