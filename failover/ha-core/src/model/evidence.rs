//! Proof that a node is off, as a type that cannot be created by accident.
//!
//! A takeover promotes without the consent of the failed nodes. If one of them is in fact still
//! writing, the result is a split brain. Nothing on the local node can rule that out, so
//! [`Plan::with_evidence`](crate::model::plan::Plan::with_evidence) requires a [`FenceEvidence`].
//!
//! There are only two ways to get evidence. Either a fence agent switches the node off and then
//! *reads back* that it is off, or an operator confirms that in writing. A fence agent's success
//! alone is not enough, because an agent can succeed without cutting the power.
//!
//! Evidence names one node and expires, because a node that was off can be switched on again. It
//! can be serialized for the operation journal, but not deserialized, so a rerun after a crash must
//! obtain new evidence.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::clock::since_boot;
use crate::base::done::{Failure, FailureKind};
use crate::base::error::{Error, ErrorKind, Result};

/// A node's power state, as reported by a fence agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Power {
    /// On (exit status 0).
    On,
    /// Off (exit status 2).
    Off,
    /// The fence agent could not determine the state, for this reason.
    Unknown(String),
}

impl fmt::Display for Power {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Power::On => f.write_str("on"),
            Power::Off => f.write_str("off"),
            Power::Unknown(why) => write!(f, "unknown ({why})"),
        }
    }
}

/// The written statement of an operator who accepts a risk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(into = "String", try_from = "String")]
pub struct Attestation(String);

impl From<Attestation> for String {
    fn from(attestation: Attestation) -> Self {
        attestation.0
    }
}

impl TryFrom<String> for Attestation {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        Attestation::new(&text)
    }
}

impl Attestation {
    /// Creates an attestation from text such as `Ann: power cords pulled`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`] if there are fewer than two words: the statement must be useful to
    /// readers of the journal.
    pub fn new(text: &str) -> Result<Self> {
        if text.split_whitespace().count() < 2 {
            return Err(Error::new(
                ErrorKind::Usage,
                format!("`{text}` is too short for an attestation"),
            )
            .remedy("give a name, and what that person did or decided"));
        }
        Ok(Attestation(crate::base::one_line::one_line(text.trim())))
    }
}

impl fmt::Display for Attestation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0)
    }
}

/// Proof that a node is off.
#[derive(Debug, Serialize, PartialEq, Eq)]
#[must_use = "evidence proves nothing until a plan takes it"]
pub struct FenceEvidence {
    /// The node that is off.
    node: String,
    proof: PowerOffProof,
    /// When the evidence was obtained, by the wall clock. This time is only displayed, and does not
    /// decide when the evidence expires.
    at: String,
    /// When the evidence was obtained, in milliseconds since boot. The evidence expires
    /// [`FenceEvidence::VALID`] later.
    #[serde(skip)]
    obtained_ms_since_boot: u64,
}

/// How a node was shown to be off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
enum PowerOffProof {
    /// The fence agent `agent` has switched the node off and read that back. `before` is the power
    /// state that it reported first.
    Fenced { before: Power, agent: String },
    /// An operator has stated in writing that the node is off.
    Attested { text: Attestation },
}

impl FenceEvidence {
    /// How long evidence is valid: a node that was off can be switched on again.
    pub const VALID: Duration = Duration::from_secs(120);

    fn new(node: &str, proof: PowerOffProof) -> Self {
        FenceEvidence {
            node: node.to_owned(),
            proof,
            at: format!("{:.3}", jiff::Timestamp::now()),
            // If the clock cannot be read, the evidence is dated at boot, so that it errs towards
            // having expired.
            obtained_ms_since_boot: since_boot().unwrap_or_default(),
        }
    }

    /// Fences `node` and confirms that it is off.
    ///
    /// Blocks while the fence agent runs. The agent's success alone is not enough: the node must
    /// then be reported as off.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Fence`].
    pub fn obtain(fencer: &mut dyn Fencer, node: &str) -> Result<Self> {
        let before = fencer.status(node)?;
        Self::switch_off_and_confirm(fencer, node, before)
    }

    fn switch_off_and_confirm(
        fencer: &mut dyn Fencer,
        node: &str,
        power_before: Power,
    ) -> Result<Self> {
        fencer.off(node)?;
        match fencer.status(node)? {
            Power::Off => Ok(FenceEvidence::new(
                node,
                PowerOffProof::Fenced {
                    before: power_before,
                    agent: fencer.describe().replace("{node}", node),
                },
            )),
            power_after_fencing => Err(Error::new(
                ErrorKind::Fence,
                format!(
                    "node {node}: fenced, but its power state reads back as {power_after_fencing}"
                ),
            )
            .remedy(
                "do not take over yet; power the node off manually, then take over with \
             an attestation",
            )),
        }
    }

    /// Proves that `node` is already off. A node that is not reported as off is left alone.
    ///
    /// A single report of "off" is no proof, because a broken program can exit with the same
    /// status. The `off` action must succeed as well, and the state is read back.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Fence`] if the node is not off, or the fence agent fails.
    pub fn seen(fencer: &mut dyn Fencer, node: &str) -> Result<Self> {
        match fencer.status(node)? {
            Power::Off => Self::switch_off_and_confirm(fencer, node, Power::Off),
            power_state => Err(Error::new(
                ErrorKind::Fence,
                format!("node {node}: unreachable, and its power state is {power_state}"),
            )
            .remedy("restore the node or its link; a switchover never fences a node")),
        }
    }

    /// Accepts an operator's attestation that `node` is off.
    ///
    /// A wrong attestation causes a split brain.
    pub fn attested(node: &str, text: Attestation) -> Self {
        FenceEvidence::new(node, PowerOffProof::Attested { text })
    }

    /// Copies the evidence, with its age, for another thread or plan in this crate. The type is not
    /// `Clone`, so that users of the crate cannot copy evidence.
    pub fn duplicate(&self) -> Self {
        FenceEvidence {
            node: self.node.clone(),
            proof: self.proof.clone(),
            at: self.at.clone(),
            obtained_ms_since_boot: self.obtained_ms_since_boot,
        }
    }

    /// Whether the evidence is older than [`FenceEvidence::VALID`]. Changes of the wall clock have
    /// no effect, and time during which this host was suspended counts.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.has_expired_at(since_boot().unwrap_or(u64::MAX))
    }

    /// Whether the evidence has expired at `now_ms`, in milliseconds since boot including
    /// suspension.
    fn has_expired_at(&self, now_ms: u64) -> bool {
        Duration::from_millis(now_ms.saturating_sub(self.obtained_ms_since_boot)) >= Self::VALID
    }

    /// Checks that `evidence` contains an unexpired proof that `peer` is off. The error fails the
    /// plan step that needs the proof.
    pub fn check_peer_is_off(evidence: &[Self], peer: &str) -> std::result::Result<(), Failure> {
        let Some(evidence) = evidence.iter().find(|e| e.node == peer) else {
            let message = format!("no evidence that {peer} is off");
            return Err(Failure::new(FailureKind::Failed, message));
        };
        if evidence.has_expired() {
            let validity_secs = Self::VALID.as_secs();
            let message =
                format!("the evidence that {peer} is off is more than {validity_secs} s old");
            return Err(Failure::new(FailureKind::Failed, message)
                .remedy("run the same command again; it obtains new evidence"));
        }
        Ok(())
    }

    /// Makes the evidence older by `age`, for tests.
    #[cfg(test)]
    pub(crate) fn older_by(mut self, age: Duration) -> Self {
        let age = u64::try_from(age.as_millis()).expect("a short time");
        self.obtained_ms_since_boot = self
            .obtained_ms_since_boot
            .checked_sub(age)
            .expect("a short time ago");
        self
    }

    /// Returns the node that the evidence shows to be off.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Whether obtaining the evidence powered the node off: it was on before, or its state was
    /// unknown.
    pub fn has_powered_node_off(&self) -> bool {
        matches!(&self.proof, PowerOffProof::Fenced { before, .. } if *before != Power::Off)
    }

    /// Whether the evidence is only an operator's attestation.
    #[must_use]
    pub fn is_attested(&self) -> bool {
        matches!(self.proof, PowerOffProof::Attested { .. })
    }
}

impl fmt::Display for FenceEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.proof {
            PowerOffProof::Fenced { before, agent } => write!(
                f,
                "{} was {before}, fenced by {agent}, confirmed off",
                self.node
            ),
            PowerOffProof::Attested { text } => write!(f, "{} is off, attested: {text}", self.node),
        }
    }
}

/// Reads and changes the power state of nodes.
pub trait Fencer {
    /// Reads the power state of `node`, and changes nothing.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Fence`] when the agent cannot be run.
    fn status(&mut self, node: &str) -> Result<Power>;

    /// Switches the node off.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Fence`] when the agent cannot be run or reports an error.
    fn off(&mut self, node: &str) -> Result<()>;

    /// Describes the fence device for the operation journal.
    fn describe(&self) -> String;
}

impl Fencer for Box<dyn Fencer + Send + Sync> {
    fn status(&mut self, node: &str) -> Result<Power> {
        (**self).status(node)
    }

    fn off(&mut self, node: &str) -> Result<()> {
        (**self).off(node)
    }

    fn describe(&self) -> String {
        (**self).describe()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn fence_evidence_holds_only_for_its_node_and_expires() {
        let evidence = || FenceEvidence::attested("node1", Attestation::new("Ann: off").unwrap());
        let why = |evidence: &[FenceEvidence], peer: &str| {
            let checked = FenceEvidence::check_peer_is_off(evidence, peer);
            checked.map_err(|failure| failure.message)
        };
        assert_eq!(why(&[evidence()], "node1"), Ok(()));
        let none = Err("no evidence that node2 is off".to_owned());
        assert_eq!(why(&[evidence()], "node2"), none);
        assert_eq!(why(&[], "node2"), none);
        let old = evidence().older_by(FenceEvidence::VALID);
        assert!(why(&[old], "node1").unwrap_err().contains("s old"));
    }

    #[test]
    fn fence_evidence_expires_after_120_seconds_of_time_since_boot() {
        let text = Attestation::new("the test: it is off").unwrap();
        let mut evidence = FenceEvidence::attested("node1", text);
        evidence.obtained_ms_since_boot = 5_000;
        // The evidence expires 120 s after it was obtained, by the clock that also counts
        // suspension.
        assert!(!evidence.has_expired_at(5_000) && !evidence.has_expired_at(124_999));
        assert!(evidence.has_expired_at(125_000) && evidence.has_expired_at(u64::MAX));
    }

    #[test]
    fn power_off_attestation_that_says_only_yes_is_refused() {
        assert!(Attestation::new("yes").is_err());
        assert!(Attestation::new("Ann: power cords pulled").is_ok());
    }
}
