//! Fuzzes the memcached protocols. The replies must not depend on how the input is split into chunks, and two
//! replicas must stay identical.

#![no_main]

use dkc_memcache::testing::Server;
use libfuzzer_sys::fuzz_target;

/// The step of the simulated clock. It is large enough for some records to expire.
const STEP_MS: u64 = 10;

fuzz_target!(|data: &[u8]| dkc_fuzz::run(data, check));

fn check(data: &[u8]) {
    let Some((size, data)) = data.split_first() else { return };
    let (mut whole, mut pieces) = (Server::new(STEP_MS), Server::new(STEP_MS));
    whole.receive(data);
    data.chunks(usize::from(*size).max(1)).for_each(|piece| pieces.receive(piece));
    assert_eq!(whole.said(), pieces.said(), "in pieces of {size}");
}
