//! Writes the queued frames of a connection to its stream.
//!
//! The connection's *writer task* normally does that, after it has let other tasks add their frames. While a
//! connection carries one request or reply at a time, the sender writes its frame itself, which saves waking
//! the writer task.
//!
//! *Invariant:* bytes leave the queue only under the lock of the [`Outlet`], so they keep their order.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::time::Instant;

use super::{SPARE_MAX_BYTES, Shared};
use crate::stream::Stream;
use crate::tls::explain;

/// After this many writes of one frame each, the writer no longer expects that frames will share a write.
const LONE_FRAMES_UNTIL_IDLE: u8 = 4;
/// With several workers, at most this many writes in a row go without an attempt to collect frames.
const SKIPS_MAX: u8 = 16;
/// The writer stops collecting frames after this many polls, this many empty ones in a row, or this time.
const POLLS_MAX: usize = 16;
const EMPTY_POLLS_MAX: usize = 4;
const COLLECT_TIME_MAX: Duration = Duration::from_micros(300);
/// A large write is made in slices of this size, so that its progress shows.
const WRITE_SLICE_BYTES: usize = 64 * 1024;
/// Only the task writes more bytes than this, because a sender blocks the queue while it writes.
const DIRECT_MAX_BYTES: usize = 16 * 1024;

/// The writing half of a stream. The task owns it, so the stream closes even if a `Sender` remains.
pub(super) type Outlet = tokio::sync::Mutex<WriteHalf<Stream>>;

/// Recognises a connection that carries one request or reply at a time.
#[derive(Default)]
pub(super) struct Turns {
    /// How many frames in a row found the queue empty, and followed something that was received.
    lone_frames: u8,
    received_count: u64,
}

impl Turns {
    /// Counts a frame, and returns whether no other frame is likely to share its write.
    pub(super) fn note_frame(&mut self, is_first_in_queue: bool, received_count: u64) -> bool {
        let has_received = std::mem::replace(&mut self.received_count, received_count) != received_count;
        self.lone_frames =
            if is_first_in_queue && has_received { self.lone_frames.saturating_add(1) } else { 0 };
        self.lone_frames > LONE_FRAMES_UNTIL_IDLE
    }
}

/// Writes the queued frames on the caller's thread. Wakes the task for any that the stream does not take.
pub(super) fn write_directly(shared: &Shared) {
    match try_write(shared) {
        Poll::Ready(Ok(())) => {}
        Poll::Ready(Err(error)) => shared.close(&explain(&error)),
        Poll::Pending => shared.work.notify_one(),
    }
}

fn try_write(shared: &Shared) -> Poll<std::io::Result<()>> {
    let outlet = shared.outlet.upgrade();
    let Some(mut write) = outlet.as_deref().and_then(|outlet| outlet.try_lock().ok()) else {
        return Poll::Pending;
    };
    let mut queue = shared.queue.lock();
    if queue.buffer.is_empty() {
        return Poll::Ready(Ok(()));
    }
    if queue.bytes() > DIRECT_MAX_BYTES || !queue.tails.is_empty() {
        return Poll::Pending;
    }
    shared.writes_begun.fetch_add(1, Ordering::SeqCst);
    // The task polls again if the stream is not ready, and so registers its own waker.
    let context = &mut Context::from_waker(Waker::noop());
    let written = std::task::ready!(Pin::new(&mut *write).poll_write(context, &queue.buffer));
    // After an error, the stream may have taken some of the bytes.
    let count = written.inspect_err(|_| queue.buffer.clear())?;
    dkc_platform::activity::transferred(count);
    if count < queue.buffer.len() {
        queue.buffer.advance(count);
        return Poll::Pending;
    }
    queue.buffer.clear();
    Pin::new(&mut *write).poll_flush(context)
}

pub(super) async fn write_all_queued(outlet: Arc<Outlet>, shared: Arc<Shared>) {
    let mut taken = BytesMut::new();
    let mut collector = FrameCollector::new(dkc_platform::blocking::worker_count());
    loop {
        shared.work.notified().await;
        collector.collect(&shared).await;
        let mut write = outlet.lock().await;
        let (tails, is_closed) = take_queued(&shared, &mut taken);
        let bytes = taken.len() + tails.iter().map(|(_, tail)| tail.len()).sum::<usize>();
        if let Err(error) = write_taken(&mut write, &shared, &taken, tails).await {
            shared.close(&explain(&error));
            return;
        }
        if taken.capacity() > SPARE_MAX_BYTES {
            taken = BytesMut::new();
        }
        shared.queue.lock().unbuffered_bytes -= bytes;
        shared.space_freed.notify_waiters();
        if is_closed {
            // The peer may be gone already.
            let _ = write.shutdown().await;
            return;
        }
    }
}

/// Lets other tasks queue their frames before a write, so that the frames share it.
enum FrameCollector {
    /// Yielding is cheap.
    OneWorker { lone_frames: u8 },
    /// Every yield wakes an idle worker, which costs about a third of a request. After each collection that
    /// brings nothing, more writes therefore go without one.
    SeveralWorkers { misses: u8, skips: u8 },
}

impl FrameCollector {
    fn new(workers: usize) -> FrameCollector {
        if workers == 1 {
            FrameCollector::OneWorker { lone_frames: LONE_FRAMES_UNTIL_IDLE }
        } else {
            FrameCollector::SeveralWorkers { misses: 0, skips: 0 }
        }
    }

    async fn collect(&mut self, shared: &Shared) {
        match self {
            FrameCollector::OneWorker { lone_frames } => {
                yield_to_ready_tasks().await;
                // A lone request does not wait for others.
                if *lone_frames < LONE_FRAMES_UNTIL_IDLE || shared.queue.lock().has_several_frames {
                    collect_frames(shared, tokio::task::yield_now, EMPTY_POLLS_MAX).await;
                }
                *lone_frames =
                    if shared.queue.lock().has_several_frames { 0 } else { lone_frames.saturating_add(1) };
            }
            FrameCollector::SeveralWorkers { skips, .. } if *skips > 0 => *skips -= 1,
            FrameCollector::SeveralWorkers { misses, skips } => {
                let has_gained = collect_frames(shared, yield_to_ready_tasks, 1).await;
                (*skips, *misses) = if has_gained { (0, 0) } else { (*misses, SKIPS_MAX.min(*misses + 1)) };
            }
        }
    }
}

/// Yields while that brings more frames, and gives up after `empty_polls_max` empty polls in a row. Returns
/// whether it has brought any. Each write wakes the peer, which costs more than several requests.
async fn collect_frames<F: Future<Output = ()>>(
    shared: &Shared,
    yield_once: impl Fn() -> F,
    empty_polls_max: usize,
) -> bool {
    let (started, mut empty_polls, mut has_gained) = (Instant::now(), 0, false);
    for _ in 0..POLLS_MAX {
        let bytes_before = shared.queue.lock().buffer.len();
        yield_once().await;
        empty_polls = if shared.queue.lock().buffer.len() == bytes_before { empty_polls + 1 } else { 0 };
        has_gained |= empty_polls == 0;
        if empty_polls == empty_polls_max || started.elapsed() >= COLLECT_TIME_MAX {
            break;
        }
    }
    has_gained
}

/// Moves this task to the end of the run queue. Unlike `yield_now`, it does not poll the sockets first.
fn yield_to_ready_tasks() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Moves the queued buffer into `taken`. Returns its tails, and whether the connection is closed, so that no
/// more can follow.
fn take_queued(shared: &Shared, taken: &mut BytesMut) -> (Vec<(usize, Bytes)>, bool) {
    taken.clear();
    let mut queue = shared.queue.lock();
    shared.writes_begun.fetch_add(1, Ordering::SeqCst);
    std::mem::swap(&mut queue.buffer, taken);
    queue.unbuffered_bytes += taken.len();
    (std::mem::take(&mut queue.tails), queue.closed.is_some())
}

async fn write_taken(
    write: &mut WriteHalf<Stream>,
    shared: &Shared,
    taken: &BytesMut,
    tails: Vec<(usize, Bytes)>,
) -> std::io::Result<()> {
    let mut written = 0;
    for (offset, tail) in tails {
        write_in_slices(write, shared, &taken[written..offset]).await?;
        write_in_slices(write, shared, &tail).await?;
        dkc_platform::activity::transferred(tail.len());
        written = offset;
    }
    write_in_slices(write, shared, &taken[written..]).await?;
    dkc_platform::activity::transferred(taken.len());
    write.flush().await
}

async fn write_in_slices(
    write: &mut WriteHalf<Stream>,
    shared: &Shared,
    bytes: &[u8],
) -> std::io::Result<()> {
    let (slices, rest) = bytes.as_chunks::<WRITE_SLICE_BYTES>();
    for slice in slices {
        write.write_all(slice).await?;
        shared.written_slices.fetch_add(1, Ordering::Relaxed);
    }
    write.write_all(rest).await
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::pin::pin;
    use std::sync::Weak;

    use dkc_base::ids::GroupId;
    use dkc_cluster::wire::{FRAME_MAX_BYTES, FrameDecoder, Kind, WIRE_VERSION};

    use super::super::Sender;
    use super::*;

    #[test]
    fn only_a_series_of_frames_that_alternate_with_received_ones_is_written_directly() {
        let (mut turns, mut received) = (Turns::default(), 1..);
        let mut frames_until_direct = |turns: &mut Turns| {
            received.by_ref().take(100).position(|count| turns.note_frame(true, count)).unwrap()
        };
        let series = usize::from(LONE_FRAMES_UNTIL_IDLE);
        assert_eq!([frames_until_direct(&mut turns), frames_until_direct(&mut turns)], [series, 0]);
        assert!(!turns.note_frame(true, turns.received_count), "nothing was received since the last frame");
        assert_eq!(frames_until_direct(&mut turns), series);
        assert!(!turns.note_frame(false, 0), "another frame is queued");
        assert_eq!(frames_until_direct(&mut turns), series);
    }

    /// Starts a task for each delay, which yields that many times and then sends a frame. Returns the number
    /// of frames in the next write. The tests pause the clock, so `COLLECT_TIME_MAX` has no effect.
    async fn frames_in_next_write(delays: impl IntoIterator<Item = usize>) -> usize {
        let shared = Arc::new(Shared::new(WIRE_VERSION, Vec::new(), Weak::new()));
        for delay in delays {
            let sender = Sender { shared: shared.clone() };
            tokio::spawn(async move {
                for _ in 0..delay {
                    tokio::task::yield_now().await;
                }
                sender.send(Kind::Ping, 0, GroupId::META, &[]).unwrap();
            });
        }
        collect_frames(&shared, tokio::task::yield_now, EMPTY_POLLS_MAX).await;
        let (mut taken, decoder) = (BytesMut::new(), FrameDecoder::new(shared.wire, FRAME_MAX_BYTES));
        take_queued(&shared, &mut taken);
        std::iter::from_fn(|| decoder.decode(&mut taken).unwrap()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn with_several_workers_a_writer_yields_rarely_unless_that_brings_frames() {
        let sender = Sender { shared: Arc::new(Shared::new(WIRE_VERSION, Vec::new(), Weak::new())) };
        let mut collector = FrameCollector::new(3);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let mut yielding_writes = |writes: usize, brings_frames: bool| {
            let yields = |_: &usize| {
                let (mut collecting, mut has_yielded) = (pin!(collector.collect(&sender.shared)), false);
                while collecting.as_mut().poll(&mut context).is_pending() {
                    has_yielded = true;
                    if brings_frames {
                        sender.send(Kind::Ping, 0, GroupId::META, &[]).unwrap();
                    }
                }
                has_yielded
            };
            (0..writes).filter(yields).count()
        };
        assert!(yielding_writes(1000, false) < 100);
        assert!(yielding_writes(100, true) >= 100 - usize::from(SKIPS_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn frames_of_concurrent_tasks_share_a_write() {
        assert_eq!(frames_in_next_write([0, 2, 4, 6, 8, 10]).await, 6);
    }

    #[tokio::test(start_paused = true)]
    async fn a_socket_write_does_not_wait_for_a_frame_that_arrives_much_later() {
        assert_eq!(frames_in_next_write([0, 2 * EMPTY_POLLS_MAX]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_stream_of_frames_delays_a_socket_write_only_up_to_the_poll_limit() {
        let count = frames_in_next_write(0..3 * POLLS_MAX).await;
        assert!(count.abs_diff(POLLS_MAX) <= 1, "{count} frames");
    }
}
