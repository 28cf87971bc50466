//! Opens the lanes of a connection while it is busy, and closes them afterwards. See `lanes.rs`.

use std::sync::Arc;
use std::time::Duration;

use dkc_platform::clock::grid;
use tokio::time::Instant;

use crate::client::Client;
use crate::connection::Sender;
use crate::lanes::Lanes;

const TICK: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1000 });
/// A connection with this many requests in a tick is busy.
pub(crate) const BUSY_REQUESTS: u32 = 500;
/// The lanes close after this many ticks in a row without that load.
const CALM_TICKS_MAX: u32 = 60;
/// The least time between two attempts to add lanes, in case the server refuses or closes them.
const RETRY_PAUSE: Duration = TICK.saturating_mul(10);

/// Runs until the main connection is closed. `connect` opens one lane.
pub(crate) async fn keep<F>(lanes: Arc<Lanes<Client>>, main: Sender, connect: impl Fn() -> F)
where
    F: Future<Output = Option<Client>>,
{
    let (mut open, mut calm_ticks, mut not_before) = (Vec::new(), 0_u32, Instant::now());
    while main.closed().is_none() {
        grid::pause(TICK).await;
        calm_ticks = if lanes.take_requests() >= BUSY_REQUESTS { 0 } else { calm_ticks.saturating_add(1) };
        open.retain(Client::is_open);
        if calm_ticks == 0 && open.len() < lanes.offered && Instant::now() >= not_before {
            while open.len() < lanes.offered
                && let Some(lane) = connect().await
            {
                open.push(lane);
            }
            lanes.set_open(open.clone());
            not_before = Instant::now() + RETRY_PAUSE;
        } else if calm_ticks >= CALM_TICKS_MAX && !open.iter().any(Client::is_busy) {
            close(&lanes, &mut open);
        }
    }
    close(&lanes, &mut open);
}

/// Closes each lane once its requests have their replies.
fn close(lanes: &Lanes<Client>, open: &mut Vec<Client>) {
    lanes.set_open(Vec::new());
    for lane in open.drain(..) {
        dkc_platform::task::spawn(async move {
            // A caller may have just chosen this lane.
            tokio::time::sleep(TICK).await;
            lane.clone().finish().await;
            lane.close("no longer needed");
        });
    }
}
