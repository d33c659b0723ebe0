//! Warns of DRBD and etcd releases with defects that threaten data.

use drbd_nl::Release;

use super::error::Result;
use super::files::TextFile;
use super::report::{Finding, Severity};
use super::tree::Tree;

/// By LINBIT's announcement of these releases.
const DRBD_FIXED: [Release; 2] = [Release::new(9, 2, 21), Release::new(9, 3, 5)];

/// Whether `release`, parsed from `text`, is older than the fix for its branch.
fn lacks_fix(release: Release, text: &str, fixed: &[Release]) -> bool {
    let is_candidate = text.contains(&format!("{release}-rc"));
    !release.has(fixed) || (is_candidate && fixed.contains(&release))
}

/// The fixed release that is the smallest upgrade.
fn upgrade(program: &str, release: Release, fixed: &[Release]) -> String {
    let next = fixed
        .iter()
        .find(|next| **next >= release)
        .unwrap_or(&release);
    format!("upgrade to {program} {next} or a later patch release, unless your package has the fix")
}

/// Checks the release in a tree's copy of `/proc/drbd`.
pub(super) fn drbd(tree: &Tree) -> Result<Vec<Finding>> {
    let Some(file) = TextFile::read(tree.root.join("proc/drbd"))? else {
        return Ok(Vec::new());
    };
    let Some(core) = Release::from_proc(&file.text).filter(|core| core.major >= 9) else {
        return Ok(Vec::new());
    };
    let warning = |code: &str, message, remedy| Finding {
        code: code.into(),
        severity: Severity::Warning,
        node: Some(tree.name.clone()),
        message,
        evidence: vec![file.place(1, &core.to_string())],
        remedy,
    };
    let mut findings = Vec::new();
    if lacks_fix(core, &file.text, &DRBD_FIXED) {
        findings.push(warning(
            "drbd-known-defect",
            format!("DRBD {core} predates fixes for the loss of acknowledged writes"),
            upgrade("DRBD", core, &DRBD_FIXED),
        ));
    }
    let advertised = file.text.strip_prefix("version:").and_then(Release::parse);
    if advertised.is_some_and(|release| release.major == 8) {
        findings.push(warning(
            "drbd-emulates-84",
            format!("DRBD {core} emulates DRBD 8.4; this is untested, and has no quorum"),
            "use DRBD 8.4, or LINBIT's default build of DRBD 9".into(),
        ));
    }
    Ok(findings)
}

#[cfg(feature = "agent")]
pub(super) mod etcd {
    use std::collections::BTreeSet;

    use ha_failover::Cluster;

    use super::{Finding, Release, Severity, lacks_fix, upgrade};

    /// By etcd's change logs.
    const FIXED: [Release; 3] = [
        Release::new(3, 4, 42),
        Release::new(3, 5, 28),
        Release::new(3, 6, 9),
    ];

    /// Asks the placement's endpoints for their versions.
    pub(in crate::doctor) fn findings(cluster: &Cluster) -> Vec<Finding> {
        let mut asked = BTreeSet::new();
        let mut findings = Vec::new();
        let resources = &cluster.placement().resources;
        for automatic in resources.iter().filter_map(|r| r.automatic.as_ref()) {
            if automatic.endpoints.is_empty() || !asked.insert(&automatic.endpoints) {
                continue;
            }
            let answers = ha_agent::etcd_options(automatic, cluster.name())
                .and_then(|options| Ok(ha_arbiter::etcd::server_versions(&options)?));
            findings.extend(answers.as_ref().err().map(|error| unchecked(error)));
            for (endpoint, answer) in answers.unwrap_or_default() {
                findings.extend(match answer {
                    Ok(version) => judge(&endpoint, &version),
                    Err(error) => Some(unchecked(&error)),
                });
            }
        }
        findings
    }

    fn judge(endpoint: &str, version: &str) -> Option<Finding> {
        let Some(release) = Release::parse(version) else {
            return Some(unchecked(&format!("{endpoint} names no release")));
        };
        let message = format!("etcd {release} at {endpoint} predates a fix for stale reads");
        lacks_fix(release, version, &FIXED).then(|| {
            warning(
                "etcd-known-defect",
                message,
                upgrade("etcd", release, &FIXED),
            )
        })
    }

    fn unchecked(cause: &dyn std::fmt::Display) -> Finding {
        warning(
            "etcd-not-checked",
            format!("cannot read etcd's version: {cause}"),
            "check etcd, and its settings in [resource.automatic]".into(),
        )
    }

    fn warning(code: &str, message: String, remedy: String) -> Finding {
        Finding {
            code: code.into(),
            severity: Severity::Warning,
            node: None,
            message,
            evidence: Vec::new(),
            remedy,
        }
    }

    #[test]
    fn each_branch_has_its_own_first_good_release() {
        let code = |version| judge("http://witness:2379", version).map(|finding| finding.code);
        for version in ["3.4.41", "3.5.27", "3.6.8"] {
            assert_eq!(code(version).as_deref(), Some("etcd-known-defect"));
        }
        for version in ["3.4.42", "3.5.28", "3.6.9", "3.7.0"] {
            assert_eq!(code(version), None);
        }
        assert_eq!(code("").as_deref(), Some("etcd-not-checked"));
    }
}
