//! Tests the allocator, which is also the global allocator of these tests. They use no other crate, so that
//! `rustc` alone can compile them for Valgrind.

use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::depot::DEPOT_MAX_BYTES;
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
    let changes = if option_env!("DKC_FOR_VALGRIND").is_some() { 1_000 } else { 20_000 };
    let mut blocks = vec![Vec::new(); 251];
    for seed in 0..8 {
        let change_blocks = || {
            let mut state: u64 = seed;
            let mut below = |end: usize| {
                // Knuth's linear congruential generator.
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) as usize % end
            };
            for _ in 0..changes {
                let (index, size_max) = (below(251) as u8, [100, 2 * BLOCK_MAX_BYTES][below(2)]);
                let (block, size) = (&mut blocks[usize::from(index)], below(size_max));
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
        let mut older = newer.take_older_half(Magazine::new(SizeClass(2)).unwrap());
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
        for _ in 0..4 * DEPOT_MAX_BYTES / magazine::MAGAZINE_MAX_BYTES {
            depot.put(full_magazine(class));
            assert!(depot.bytes.load(Relaxed) <= DEPOT_MAX_BYTES);
        }
    }
    let drain = |class| std::iter::from_fn(|| depot.take(class)).count();
    assert!(drain(new) > drain(old));
    assert_eq!(depot.bytes.load(Relaxed), 0);
}

#[test]
fn each_of_many_threads_caches_every_class_within_about_a_megabyte() {
    let depot = Depot::new();
    let mut classes: Vec<_> =
        (1..BLOCK_MAX_BYTES).filter_map(|size| SizeClass::of(Layout::array::<u8>(size).unwrap())).collect();
    classes.dedup();
    let full_bytes = classes.iter().map(|class| full_magazine(*class).size_bytes()).sum::<usize>();
    assert!(full_bytes < 1_100_000);
    assert!(full_bytes + SPARES_MAX * Magazine::new(classes[0]).unwrap().size_bytes() < 1_250_000);
    let caches: Vec<_> = (0..20).map(|_| ThreadCache::new(&depot)).collect();
    for cache in &caches {
        for class in classes.iter().copied().cycle().take(70 * classes.len()) {
            // SAFETY: the block is new and has the layout of the class.
            assert!(unsafe { cache.push(class, System.alloc(class.layout())) });
        }
    }
    let drained = classes.iter().flat_map(|class| std::iter::from_fn(|| depot.take(*class)));
    let kept_bytes: usize = drained.map(|kept| kept.size_bytes()).sum();
    assert!((DEPOT_MAX_BYTES / 2..=DEPOT_MAX_BYTES).contains(&kept_bytes), "{kept_bytes}");
    assert_eq!(depot.bytes.load(Relaxed), 0);
}

/// Valgrind cannot replace the `malloc` of a static program, so this compiles the tests once more.
#[test]
#[ignore = "needs Valgrind"]
fn the_other_tests_pass_under_valgrind_without_errors_or_leaks() {
    let run = |command: &mut Command| {
        let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{text}");
        text
    };
    let program = std::env::current_exe().unwrap().with_file_name("allocator-under-valgrind");
    run(Command::new("rustc")
        .env("DKC_FOR_VALGRIND", "1")
        .args(["--edition=2024", "--test", "-g", "-Copt-level=1", "src/lib.rs", "-o"])
        .arg(&program));
    let checks = ["--error-exitcode=1", "--leak-check=full", "--errors-for-leak-kinds=definite,indirect"];
    let report = run(Command::new("valgrind").args(checks).arg(&program).args(["--skip", "valgrind"]));
    assert!(!report.contains("usage: 0 allocs") && !report.contains(" 0 passed"), "{report}");
}
