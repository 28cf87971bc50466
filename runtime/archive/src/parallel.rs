//! Reads several chunks of a backup at once.

use std::collections::VecDeque;

use crate::Chunk;

/// Each chunk takes a thread, and for a backup on another host one of the ten sessions that sshd allows.
const CHUNKS_AT_ONCE: usize = 4;

/// Calls `read` for each chunk on another thread, and passes the results to `take` in the order of the
/// chunks. After an error of `take`, it only waits for the reads that have begun.
pub fn read_chunks<'c, T: Send, E>(
    chunks: impl IntoIterator<Item = &'c Chunk>,
    read: impl Fn(&Chunk) -> T + Sync,
    mut take: impl FnMut(&'c Chunk, T) -> Result<(), E>,
) -> Result<(), E> {
    let (mut chunks, read) = (chunks.into_iter(), &read);
    std::thread::scope(|scope| {
        let mut running = VecDeque::new();
        loop {
            for chunk in chunks.by_ref().take(CHUNKS_AT_ONCE - running.len()) {
                running.push_back((chunk, scope.spawn(move || read(chunk))));
            }
            let Some((chunk, thread)) = running.pop_front() else { return Ok(()) };
            take(chunk, thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))?;
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn results_keep_their_order_and_an_error_starts_no_further_read() {
        let chunks = Vec::from_iter((0..20).map(|records| Chunk { records, ..Chunk::default() }));
        let (reads, mut taken) = (AtomicUsize::new(0), Vec::new());
        let read = |chunk: &Chunk| {
            reads.fetch_add(1, Ordering::Relaxed);
            chunk.records
        };
        let outcome = read_chunks(&chunks, read, |_, number| {
            taken.push(number);
            if number == 5 { Err("damaged") } else { Ok(()) }
        });
        assert_eq!((outcome, taken), (Err("damaged"), vec![0, 1, 2, 3, 4, 5]));
        assert_eq!(reads.into_inner(), 5 + CHUNKS_AT_ONCE);
    }
}
