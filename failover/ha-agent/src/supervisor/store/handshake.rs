//! Resets a connection whose exchange of bitmaps does not end. DRBD has no timeout for that
//! exchange.

use std::time::Duration;

use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How long a bitmap exchange may take. The limit doubles with each reset in a row, because a large
/// bitmap on a slow link needs more time.
const BITMAP_EXCHANGE_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Default)]
pub(super) struct BitmapExchangeWatch {
    exchange_began_at: Option<Duration>,
    resets_in_a_row: u32,
}

impl BitmapExchangeWatch {
    /// Resets the connection if a bitmap exchange has exceeded its time limit. Only a Secondary
    /// resets the connection, and not while etcd is unreachable, because the Primary could then not
    /// resume its I/O.
    pub(super) fn reset_connection_if_overdue(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
    ) {
        let secondary_drbd = service.drbd.clone().filter(|_| !service.is_primary);
        let mut peers = secondary_drbd.iter().flat_map(|drbd| drbd.copies());
        let exchanging_peer =
            peers.find(|(_, peer)| peer.volumes.values().any(|v| v.exchanging_bitmaps));
        let Some((peer, _)) = exchanging_peer else {
            self.exchange_began_at = None;
            if secondary_drbd.as_ref().is_some_and(|drbd| drbd.settled()) {
                self.resets_in_a_row = 0;
            }
            return;
        };
        let timeout = BITMAP_EXCHANGE_TIMEOUT * 2_u32.pow(self.resets_in_a_row.min(8));
        if cx.now >= *self.exchange_began_at.get_or_insert(cx.now) + timeout
            && service.status.engine.is_none()
            && service.may_start(cx.now)
        {
            (self.exchange_began_at, self.resets_in_a_row) = (None, self.resets_in_a_row + 1);
            service.reset_connection(cx, peer, "no end of the bitmap exchange");
        }
    }
}
