//! Buffers the output to an application. Small pieces are collected in one buffer. Large values are sent
//! without copying, so that they are in memory only once.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncWrite;

/// Values of at least this size are not copied.
pub(crate) const SHARED_MIN_BYTES: usize = 16 * 1024;
/// An output buffer with a larger capacity is freed once it is empty, so that an idle connection holds little
/// memory.
const KEEP_MAX_BYTES: usize = 16 * 1024;
/// The most pieces that one vectored write sends.
const SLICES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Output {
    /// Finished pieces, which are sent before `buffer`.
    pieces: Pieces,
    buffer: BytesMut,
}

/// A sequence of buffers. Each one is freed as soon as it has been written.
#[derive(Default)]
struct Pieces(VecDeque<Bytes>);

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.0.front().map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.iter_mut().zip(&self.0);
        filled.map(|(slice, piece)| *slice = IoSlice::new(piece)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(piece) = self.0.front_mut() {
            if piece.len() > count {
                return piece.advance(count);
            }
            count -= piece.len();
            self.0.pop_front();
        }
    }
}

impl Output {
    /// Returns the buffer to which small pieces are appended.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub(crate) fn put_value(&mut self, value: Bytes) {
        if value.len() < SHARED_MIN_BYTES {
            return self.put(&value);
        }
        self.close_piece();
        self.pieces.0.push_back(value);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.pieces.0.is_empty()
    }

    fn close_piece(&mut self) {
        if !self.buffer.is_empty() {
            self.pieces.0.push_back(self.buffer.split().freeze());
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.pieces.remaining() + self.buffer.len()
    }

    /// Writes as much as the stream accepts in one call, and returns the number of bytes.
    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<usize>> {
        if self.pieces.0.is_empty() {
            let count = ready!(Pin::new(stream).poll_write(context, &self.buffer))?;
            if count == self.buffer.len() {
                self.clear();
            } else {
                self.buffer.advance(count);
                self.close_piece();
            }
            return Poll::Ready(Ok(count));
        }
        self.close_piece();
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let filled = self.pieces.chunks_vectored(&mut slices);
        let count = ready!(Pin::new(stream).poll_write_vectored(context, &slices[..filled]))?;
        self.pieces.advance(count);
        if self.is_empty() {
            // The pieces were split off `buffer`, so keeping it would keep their allocation alive.
            self.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(count))
    }

    /// Passes the unsent bytes to `receive` in order, and removes them.
    pub(crate) fn drain(&mut self, mut receive: impl FnMut(&[u8])) {
        self.pieces.0.iter().for_each(|piece| receive(piece));
        receive(&self.buffer);
        *self = Output::default();
    }

    fn clear(&mut self) {
        if self.buffer.capacity() > KEEP_MAX_BYTES {
            self.buffer = BytesMut::new();
        }
        self.buffer.clear();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn output_is_written_in_order_and_large_values_are_not_copied() {
        let large = Bytes::from(vec![b'x'; SHARED_MIN_BYTES]);
        let mut output = Output::default();
        output.put(b"a");
        output.put_value(Bytes::from_static(b"small"));
        output.put_value(large.clone());
        output.put(b"b");
        output.put_value(large.clone());
        output.put(b"c");
        assert!(output.pieces.0.iter().any(|piece| piece.as_ptr() == large.as_ptr()));
        // The pipe accepts few bytes at a time, so that writes end in the middle of pieces.
        let (mut stream, mut other) = tokio::io::duplex(1000);
        let reading = tokio::spawn(async move {
            let mut read = Vec::new();
            other.read_to_end(&mut read).await.map(|_| read)
        });
        let mut count = 0;
        while !output.is_empty() {
            count += std::future::poll_fn(|context| output.poll_write(context, &mut stream)).await.unwrap();
        }
        drop(stream);
        let want = [b"asmall", &large[..], b"b", &large[..], b"c"].concat();
        assert!(reading.await.unwrap().unwrap() == want);
        assert_eq!(count, want.len());
    }
}
