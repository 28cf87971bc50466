//! Tests the allocator, which is also the global allocator of these tests.

use std::sync::Barrier;

use super::*;

fn cached_bytes() -> usize {
    CACHE.with(|cache| cache.claimed_bytes.get() - cache.room_bytes.get())
}

#[test]
fn every_class_fits_its_layouts_with_little_waste() {
    for size in 1..=BLOCK_MAX_BYTES {
        for alignment in [1, 8, 16, 32] {
            let class = SizeClass::of(Layout::from_size_align(size, alignment).unwrap());
            assert_eq!(class.is_some(), size <= BLOCK_MAX_BYTES - HEADER_BYTES && alignment <= 16);
            if let Some(class) = class {
                assert!(class.0 < CLASSES && (size..size + 24 + size / 16).contains(&class.layout().size()));
            }
        }
    }
}

#[test]
fn blocks_keep_their_content_across_resizes_and_threads() {
    let mut blocks = vec![Vec::new(); 251];
    for seed in 0..8 {
        let change_blocks = || {
            let mut random = fastrand::Rng::with_seed(seed);
            for _ in 0..20_000 {
                let (index, size_max) =
                    (random.u8(..251), if random.bool() { 100 } else { 2 * BLOCK_MAX_BYTES });
                let (block, size) = (&mut blocks[usize::from(index)], random.usize(..size_max));
                assert!(*block == vec![index; block.len()], "seed {seed}");
                assert!(vec![0_u8; size] == [0; 2 * BLOCK_MAX_BYTES][..size], "seed {seed}");
                block.resize(size, index);
                block.shrink_to_fit();
            }
        };
        std::thread::scope(|scope| scope.spawn(change_blocks).join().unwrap());
    }
}

#[test]
fn caches_stay_within_their_limits_and_ended_threads_return_their_share() {
    const THREADS: usize = 8;
    let all_are_full = Barrier::new(THREADS);
    let fill_cache = || {
        drop(std::hint::black_box(vec![vec![1_u8; 500]; 10_000]));
        let bytes = cached_bytes();
        all_are_full.wait();
        bytes
    };
    for _ in 0..3 {
        let sizes = std::thread::scope(|scope| {
            [(); THREADS].map(|()| scope.spawn(fill_cache)).map(|thread| thread.join().unwrap())
        });
        assert!(sizes.iter().all(|bytes| *bytes <= THREAD_MAX_BYTES), "{sizes:?}");
        assert!((PROCESS_MAX_BYTES / 2..=PROCESS_MAX_BYTES).contains(&sizes.iter().sum()), "{sizes:?}");
    }
}
