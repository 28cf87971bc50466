//! Tests the allocator, which is also the global allocator of these tests.

use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::depot::CACHED_MAX_BYTES;
use crate::size_class::{BLOCK_MAX_BYTES, HEADER_BYTES};

fn full_magazine(class: SizeClass) -> Magazine {
    let mut magazine = Magazine::new(class).unwrap();
    while !magazine.is_full() {
        // SAFETY: the block is new and has the layout of the class.
        unsafe { magazine.push(System.alloc(class.layout())) };
    }
    magazine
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
fn halving_a_full_magazine_leaves_each_block_in_exactly_one_half() {
    for class in (2..CLASSES).map(SizeClass) {
        let mut newer = full_magazine(class);
        let bytes = newer.size_bytes() - Magazine::new(class).unwrap().size_bytes();
        assert!(bytes <= magazine::MAGAZINE_MAX_BYTES);
        let mut older = newer.take_older_half().unwrap();
        assert!(!older.is_empty() && !newer.is_full());
        let blocks: Vec<_> = std::iter::from_fn(|| newer.pop().or_else(|| older.pop())).collect();
        assert_eq!(blocks.len() * class.bytes(), bytes);
        assert_eq!(std::collections::BTreeSet::from_iter(&blocks).len(), blocks.len());
        for block in blocks {
            // SAFETY: the block has left its magazine.
            unsafe { System.dealloc(block, class.layout()) };
        }
    }
}

#[test]
fn the_depot_stays_within_its_limit_and_makes_room_for_another_size() {
    let depot = Depot::new();
    let (old, new) = (SizeClass(32), SizeClass(64));
    for class in [old, new] {
        for _ in 0..4 * CACHED_MAX_BYTES / magazine::MAGAZINE_MAX_BYTES {
            depot.put(full_magazine(class));
            assert!(depot.bytes.load(Relaxed) <= CACHED_MAX_BYTES);
        }
    }
    let drain = |class| std::iter::from_fn(|| depot.take(class)).count();
    assert!(drain(new) > drain(old));
    assert_eq!(depot.bytes.load(Relaxed), 0);
}

#[test]
fn many_threads_together_keep_no_more_than_the_limit_and_release_it_when_they_end() {
    let (depot, classes) = (Depot::new(), (2..CLASSES).map(SizeClass));
    let caches: Vec<_> = (0..20).map(|_| ThreadCache::new(&depot)).collect();
    for cache in &caches {
        for class in classes.clone().cycle().take(100 * CLASSES) {
            // SAFETY: the block is new and has the layout of the class.
            unsafe {
                let block = System.alloc(class.layout());
                if !cache.push(class, block) {
                    System.dealloc(block, class.layout());
                }
            }
        }
    }
    let mut kept_bytes = 0;
    for class in classes {
        kept_bytes += std::iter::from_fn(|| depot.take(class)).map(|kept| kept.size_bytes()).sum::<usize>();
    }
    for mut cache in caches {
        let magazines = cache.magazines.iter_mut().flat_map(Cell::get_mut);
        kept_bytes += magazines.map(|kept| kept.size_bytes()).sum::<usize>();
    }
    assert!((CACHED_MAX_BYTES / 2..=CACHED_MAX_BYTES).contains(&kept_bytes), "{kept_bytes}");
    assert_eq!(depot.bytes.load(Relaxed), 0);
}
