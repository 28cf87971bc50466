//! Keeps a slave's reading of the servers' time up to date ([`of_servers`]).

use std::time::Duration;

use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Kind, PeerMessage};
use dkc_platform::clock::of_servers;
use dkc_platform::worker;
use tokio::time::Instant;

use crate::Router;

const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval until the first reading. Replies use the host's clock until then.
const FIRST_ASK_INTERVAL: Duration = Duration::from_millis(50);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Reads the servers' time periodically, through a connection that is open anyway. Never returns.
    pub async fn follow_servers_time(self) {
        let (mut interval, mut failures) = (FIRST_ASK_INTERVAL, 0);
        loop {
            let clients =
                Vec::from_iter(self.shared.peers.links().iter().filter_map(|link| link.answering()));
            // The same server is asked for as long as it answers, so that the time does not alternate.
            if let Some(client) = clients.get(failures % clients.len().max(1)) {
                let sent = Instant::now();
                let answer = client
                    .request(Kind::PeerControl, GroupId::META, PeerMessage::AgreedTime.tag(), ASK_TIMEOUT)
                    .await;
                match answer.ok().and_then(|frame| <[u8; 8]>::try_from(&frame.body[..]).ok()) {
                    Some(time) => {
                        of_servers::note(u64::from_be_bytes(time), sent.elapsed());
                        interval = ASK_INTERVAL;
                    }
                    None => failures += 1,
                }
            }
            worker::sleep(interval).await;
        }
    }
}
