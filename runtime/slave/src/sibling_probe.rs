//! Finds out which siblings of a pair are running.
//!
//! A slave knows only the digest of the pair's password, so a probe cannot log in. It holds a connection
//! without sending anything, and thus notices at once when the sibling's process ends. It then closes its
//! half, and waits for the sibling to close the other half, which a frozen process does not do. A slave
//! that is cut off from its cluster sends an error first.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::emulation::PairEmulation;
use crate::reach::{CUT_OFF, Reach};

/// How long a probe holds its connection. This is also the shortest time between two probes of a sibling.
/// It is below the lowest `client_stall_timeout_ms`, after which a running sibling closes the connection.
const HOLD_TIME: Duration = Duration::from_millis(500);
/// The time limit of a whole probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes the siblings until the future is dropped.
pub(crate) async fn run(emulation: Arc<PairEmulation>, reach: Arc<Reach>) {
    loop {
        emulation.record_cut_off(reach.is_cut_off());
        let probes = emulation.addresses().into_iter().skip(1).map(|sibling| {
            let emulation = emulation.clone();
            async move {
                let is_running = timeout(PROBE_TIMEOUT, probe(&sibling, HOLD_TIME)).await.unwrap_or(false);
                emulation.record_probe(&sibling, is_running);
            }
        });
        let round = futures::future::join(join_all(probes), sleep(HOLD_TIME));
        worker::idle(round).await;
    }
}

async fn probe(sibling: &NodeAddress, hold: Duration) -> bool {
    let Ok(mut stream) = TcpStream::connect(sibling.to_string()).await else { return false };
    if timeout(hold, stream.read_u8()).await.is_ok() || stream.shutdown().await.is_err() {
        return false;
    }
    // A TLS alert and the end of the stream both show that the sibling has reacted.
    !stream.read_u8().await.is_ok_and(|first| first == b'-')
}

/// Tells a sibling's probe that this slave is cut off. Returns false, and has read nothing, if the connection
/// is a client's.
pub(crate) async fn refuse(stream: &mut TcpStream) -> bool {
    let is_probe = matches!(timeout(2 * HOLD_TIME, stream.peek(&mut [0])).await, Ok(Ok(0)));
    is_probe && stream.write_all(format!("-MASTERDOWN {CUT_OFF}\r\n").as_bytes()).await.is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_probe_distinguishes_running_cut_off_dying_and_frozen_siblings() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: NodeAddress = listener.local_addr().unwrap().to_string().parse().unwrap();
        let running = async { listener.accept().await.unwrap().0.read_u8().await.unwrap_err() };
        assert!(tokio::join!(probe(&address, Duration::ZERO), running).0);
        let cut_off = async { refuse(&mut listener.accept().await.unwrap().0).await };
        assert_eq!(tokio::join!(probe(&address, Duration::ZERO), cut_off), (false, true));
        let dying = async { drop(listener.accept().await) };
        assert!(!tokio::join!(probe(&address, Duration::from_secs(60)), dying).0);
        assert!(timeout(Duration::from_millis(20), probe(&address, Duration::ZERO)).await.is_err());
    }
}
