//! Applies a change of the trusted authorities to the connections that are already open.
//!
//! A rotation makes every node trust two authorities, then gives it a certificate of the new one, and then
//! removes the old one. The connecting side replaces its connections at the last two stages, and lets their
//! requests finish. By the last stage, an accepting server therefore closes only connections that have been
//! replaced, and connections of peers that got no new certificate.
//!
//! *Invariant:* no connection outlives the authority of its peer's certificate. Expiry closes no connection.

use std::time::Duration;

use tokio::sync::watch;

use crate::connection::Sender;
use crate::tls::{Tls, Trust};

/// Follows this node's [`Trust`] for one connection.
pub(crate) struct TrustWatch {
    changes: watch::Receiver<Trust>,
    at_handshake: Trust,
}

impl TrustWatch {
    /// Call it before the handshake, so that a reload during the handshake counts as a change.
    pub(crate) fn begin(tls: &Tls) -> TrustWatch {
        let mut changes = tls.watch_trust();
        let at_handshake = changes.borrow_and_update().clone();
        TrustWatch { changes, at_handshake }
    }

    /// Closes the connection `delay` after this node has stopped trusting the peer's certificate.
    pub(crate) async fn close_when_distrusted(mut self, sender: Sender, delay: Duration) {
        while let Some(trust) = self.next(&sender).await {
            if trust.authority_of(sender.peer_chain()).is_none() {
                tokio::time::sleep(delay).await;
                return sender.close("the authority of the peer's certificate is no longer trusted");
            }
        }
    }

    /// Returns true once the connection must be replaced, because this node has a certificate of another
    /// authority or no longer trusts the peer's. Returns false if the connection ends first.
    pub(crate) async fn until_outdated(mut self, sender: &Sender) -> bool {
        while let Some(trust) = self.next(sender).await {
            if trust.own != self.at_handshake.own || trust.authority_of(sender.peer_chain()).is_none() {
                return true;
            }
        }
        false
    }

    /// Waits for the next change. Returns `None` if the connection ends first.
    async fn next(&mut self, sender: &Sender) -> Option<Trust> {
        tokio::select! {
            biased;
            () = sender.until_closed() => return None,
            Ok(()) = self.changes.changed() => {}
        }
        Some(self.changes.borrow_and_update().clone())
    }
}
