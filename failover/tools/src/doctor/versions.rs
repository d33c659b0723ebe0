//! Warns of DRBD releases with defects that threaten data.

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
