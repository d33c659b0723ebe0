//! The rival: the same handover with the manual procedure, between the same nodes, of the same
//! container, seen by the same client.

use anyhow::{Context, Result};

use crate::story::{Story, other};

/// Moves the store `rounds` times to the other node and back: with `failover`, by hand, and with the calls alone that
/// no move can do without.
///
/// By hand it always goes back to where it was: `failover` would refuse a Primary that nothing it
/// recorded explains.
pub(crate) fn compare(story: &mut Story, resource: &'static str, rounds: u64) -> Result<()> {
    story.put_by_hand()?;
    for round in 1..=rounds {
        for _ in 0..2 {
            act(story, resource, round, "failover")?;
            story.hand_over(resource)?;
        }
        for _ in 0..2 {
            act(story, resource, round, "the manual procedure")?;
            story.hand_over_by_hand(resource, false)?;
        }
        for _ in 0..2 {
            act(story, resource, round, "the bare calls")?;
            story.hand_over_by_hand(resource, true)?;
        }
    }
    Ok(())
}

fn act(story: &mut Story, resource: &str, round: u64, with: &str) -> Result<()> {
    let owner = story.owner(resource).context("nothing to move")?;
    let target = other(owner);
    story
        .stage
        .act(&format!("round {round}, with {with}: {owner} -> {target}"));
    Ok(())
}
