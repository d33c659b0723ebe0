//! Nodes that run: this one and, where the placement has an `ssh`, the others.

use std::path::{Path, PathBuf};

use ha_failover::setup::{self, Checked, SetupFile};
use ha_failover::{Cluster, Code};

use crate::{Finding, Severity};

/// Copies of their files, for as long as this is kept.
pub(crate) struct Nodes {
    dir: tempfile::TempDir,
    pub(crate) trees: Vec<(String, PathBuf)>,
    /// The placement, if there is one that can be used.
    pub(crate) cluster: Option<Cluster>,
    /// What no file tells.
    findings: Vec<Finding>,
}

/// Whether a node's own finding says what one about its files says under another code.
fn repeats(own: &Finding, of_files: &Finding) -> bool {
    let pairs = [
        (Code::ContainerAutostart, "autostart"),
        (Code::DrbdConfPromotes, "become-primary-on"),
        (Code::DrbdConfNoSuchNode, "unknown-node"),
    ];
    pairs
        .iter()
        .any(|(code, same)| own.code == code.as_str() && of_files.code == *same)
}

impl Nodes {
    pub(crate) fn look(placement: &Path) -> Result<Nodes, String> {
        let dir =
            tempfile::tempdir().map_err(|e| format!("no directory for copies of files: {e}"))?;
        let mut nodes = Nodes {
            dir,
            trees: Vec::new(),
            cluster: None,
            findings: Vec::new(),
        };
        let name = nodes.load(placement)?;
        let cluster = nodes.cluster.clone();
        let files = setup::files(cluster.as_ref()).map_err(|e| e.chain())?;
        nodes.add(&name, &files)?;
        let Some(cluster) = cluster else {
            return Ok(nodes);
        };
        let mut here = setup::check(&cluster, true).map_err(|e| e.chain())?;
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
                    nodes.found(&node, set_up.checked);
                }
                Err(e) => {
                    let code = Code::NodeNotReached.as_str();
                    let remedy = e.how_to_go_on().unwrap_or("run `doctor` there, too");
                    let message = format!("its files are not looked at: {}", e.chain());
                    for checked in &mut here {
                        checked
                            .findings
                            .retain(|f| f.code != Code::NodeNotReached || f.subject != node);
                    }
                    nodes.say(code, Severity::Warning, &node, message, remedy);
                }
            }
        }
        nodes.found(&name, here);
        Ok(nodes)
    }

    /// Reads the placement, and gives this node's name.
    fn load(&mut self, placement: &Path) -> Result<String, String> {
        let host = node_ops::host::hostname().map_err(|e| e.to_string())?;
        let host = host.to_string_lossy().into_owned();
        if !placement.exists() {
            let text = format!(
                "there is no {}, so only this node is looked at",
                placement.display()
            );
            let remedy = "`failover init` writes one";
            self.say("no-placement", Severity::Warning, &host, text, remedy);
            return Ok(host);
        }
        match Cluster::load(placement) {
            Ok(cluster) => {
                let cluster = tools::with_own_helper(cluster);
                let name = cluster.name().to_owned();
                self.cluster = Some(cluster);
                Ok(name)
            }
            Err(e) => {
                let remedy = e.how_to_go_on().unwrap_or("correct the file");
                self.say(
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

    fn add(&mut self, node: &str, files: &[SetupFile]) -> Result<(), String> {
        let tree = self.dir.path().join(node);
        node_ops::files::make_dirs(&tree, node_ops::files::PRIVATE_DIR)
            .map_err(|e| e.to_string())?;
        setup::write(files, &tree).map_err(|e| format!("{node}: {}", e.chain()))?;
        self.trees.push((node.to_owned(), tree));
        Ok(())
    }

    fn say(&mut self, code: &str, severity: Severity, node: &str, message: String, remedy: &str) {
        self.findings.push(Finding {
            code: code.into(),
            severity,
            node: Some(node.to_owned()),
            message,
            evidence: Vec::new(),
            remedy: remedy.into(),
        });
    }

    fn found(&mut self, node: &str, checked: Vec<Checked>) {
        for finding in checked.into_iter().flat_map(|c| c.findings) {
            let severity = match finding.severity {
                ha_failover::Severity::Error => Severity::Error,
                _ => Severity::Warning,
            };
            let message = format!("{}: {}", finding.subject, finding.evidence);
            self.say(
                finding.code.as_str(),
                severity,
                node,
                message,
                &finding.remedy,
            );
        }
    }

    /// Puts what the nodes say themselves beside what their files told, and names the files by their places there.
    pub(crate) fn complete(mut self, findings: &mut Vec<Finding>) {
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
        // The files have the place of the same.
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
