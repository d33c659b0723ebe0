//! Resets a connection whose exchange of bitmaps does not end. DRBD has no timeout for that.

use std::time::Duration;

use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// It doubles with each reset in a row, because a large bitmap on a slow link takes its time.
const TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Default)]
pub(super) struct Handshake {
    since: Option<Duration>,
    resets: u32,
}

impl Handshake {
    /// Only a Secondary resets it, and only while a Primary could resume its writes.
    pub(super) fn watch(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let drbd = service.drbd.clone().filter(|_| !service.primary);
        let mut peers = drbd.iter().flat_map(|drbd| drbd.copies());
        let peer = peers.find(|(_, peer)| peer.volumes.values().any(|v| v.exchanging_bitmaps));
        let Some((peer, _)) = peer else {
            self.since = None;
            if drbd.as_ref().is_some_and(|drbd| drbd.settled()) {
                self.resets = 0;
            }
            return;
        };
        let timeout = TIMEOUT * 2_u32.pow(self.resets.min(8));
        if cx.now >= *self.since.get_or_insert(cx.now) + timeout
            && service.status.engine.is_none()
            && service.may_start(cx.now)
        {
            (self.since, self.resets) = (None, self.resets + 1);
            service.reset_connection(cx, peer, "no end of the bitmap exchange");
        }
    }
}
