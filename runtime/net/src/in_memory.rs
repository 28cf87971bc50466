//! Lets two nodes of one process exchange their frames in memory.
//!
//! They still connect over TCP and authenticate with TLS. Before that handshake, the connecting side offers a
//! pipe under the two addresses of its socket. The accepting side takes it once the handshake has begun.
//! If it then rejects the other's certificate, only its own log has the reason.
//!
//! *Invariant:* when the connecting side has finished its handshake, its offer is either taken or never will
//! be. So both sides use the pipe, or neither does.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dkc_base::ids::NodeAddress;
use parking_lot::Mutex;
use tokio::io::DuplexStream;

/// The bytes that can wait in each direction, like the buffer of a socket.
const PIPE_BYTES: usize = 256 * 1024;

/// The addresses of the connecting and of the accepting side of a TCP connection.
type Ends = (SocketAddr, SocketAddr);

static OWN_SERVERS: Mutex<Vec<NodeAddress>> = Mutex::new(Vec::new());
static OFFERS: Mutex<BTreeMap<Ends, DuplexStream>> = Mutex::new(BTreeMap::new());

/// Makes later connections to this server carry their frames in memory, if it runs in this process.
pub fn connect_in_memory(server: NodeAddress) {
    OWN_SERVERS.lock().push(server);
}

/// The offer of a pipe, which is withdrawn when it is dropped.
pub(crate) struct Offer {
    ends: Ends,
    own_half: Option<DuplexStream>,
}

impl Offer {
    pub(crate) fn make(server: &NodeAddress, ends: Ends) -> Option<Offer> {
        OWN_SERVERS.lock().contains(server).then(|| {
            let (own_half, other_half) = tokio::io::duplex(PIPE_BYTES);
            OFFERS.lock().insert(ends, other_half);
            Offer { ends, own_half: Some(own_half) }
        })
    }

    /// Returns the pipe if the accepting side has taken its half.
    pub(crate) fn into_pipe(mut self) -> Option<DuplexStream> {
        self.own_half.take().filter(|_| take_offer(self.ends).is_none())
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        take_offer(self.ends);
    }
}

pub(crate) fn take_offer(ends: Ends) -> Option<DuplexStream> {
    OFFERS.lock().remove(&ends)
}
