//! What a client of memcached sends: the same answers in whatever pieces it comes, from two replicas that
//! stay the same.

#![no_main]

use dkc_memcache::testing::Server;
use libfuzzer_sys::fuzz_target;

/// So that some records expire.
const STEP_MS: u64 = 10;

fuzz_target!(|data: &[u8]| {
    let Some((size, data)) = data.split_first() else { return };
    let (mut whole, mut pieces) = (Server::new(STEP_MS), Server::new(STEP_MS));
    whole.receive(data);
    data.chunks(usize::from(*size).max(1)).for_each(|piece| pieces.receive(piece));
    assert_eq!(whole.said(), pieces.said(), "in pieces of {size}");
});
