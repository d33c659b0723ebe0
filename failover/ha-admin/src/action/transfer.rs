//! Relays a transfer of a move from one node's session to another's, so that the nodes need no login on each other.

use std::sync::mpsc::sync_channel;

use ha_container::migration::Scope;
use ha_core::human;
use ha_failover::Result;

use crate::model::backup_program::{Move, MoveState, MoveStep};
use crate::progress::reporter::Reporter;
use crate::protocol::call;
use crate::session::host::Host;

pub(super) fn relay(
    (sender, receiver): (&Host, &Host),
    what: &Move,
    scope: Scope,
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    let inspect = call::InspectMove(
        what.clone().into(),
        MoveStep::InspectDestination(Vec::new()),
    );
    let MoveState { received, .. } = receiver.call(inspect)?;
    let open = |step| call::OpenTransfer(what.clone().into(), step);
    receiver.call(open(MoveStep::Receive))?;
    sender.call(open(MoveStep::Send(scope, received)))?;
    let bytes = std::thread::scope(|threads| -> Result<u64> {
        // The next chunk is read while the last is written. The thread ends when `chunks` is dropped.
        let (queue, chunks) = sync_channel(1);
        threads.spawn(move || {
            let read = || sender.call(call::ReadTransfer).transpose();
            std::iter::from_fn(read).try_for_each(|chunk| queue.send(chunk).ok())
        });
        let mut bytes = 0;
        for chunk in chunks {
            reporter.unless_cancelled()?;
            let chunk = chunk?;
            if !chunk.is_empty() {
                bytes += chunk.len() as u64 / 4 * 3;
                receiver.call(call::WriteTransfer(chunk))?;
            }
        }
        Ok(bytes)
    })?;
    let lost = receiver.call(call::CloseTransfer)?;
    reporter.note(format!("sent {}", human::bytes(bytes)));
    lost.into_iter().for_each(|what| reporter.omit(what));
    Ok(())
}
