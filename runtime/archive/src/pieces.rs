//! Guards against a file changing between two reads, such as the check and the restore of a backup. The first
//! read records a digest for each piece of the file. The second read verifies each piece before it returns
//! any byte of it.
//!
//! *Invariant:* data that changed between the two reads is never returned.

use std::io::{self, Read};

use ring::digest::{Context, SHA256};

/// Size of a piece, which is held in memory while it is verified. The digests take about 1/30,000 of the
/// file's size.
const PIECE_BYTES: usize = 1024 * 1024;

/// For each piece, the SHA-256 of the file from its start to the end of that piece. The last piece may be
/// shorter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pieces(Vec<[u8; 32]>);

impl Pieces {
    /// Returns the SHA-256 of the whole file.
    pub(crate) fn digest(&self) -> [u8; 32] {
        self.0.last().copied().unwrap_or_else(|| RunningHash::default().digest())
    }
}

/// A running SHA-256. On a processor without SHA instructions, ring is faster than the `sha2` crate.
struct RunningHash(Context);

impl Default for RunningHash {
    fn default() -> RunningHash {
        RunningHash(Context::new(&SHA256))
    }
}

impl RunningHash {
    fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn digest(&self) -> [u8; 32] {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.0.clone().finish().as_ref());
        digest
    }
}

/// Records the digests of the pieces during the first read.
#[derive(Default)]
pub(crate) struct PieceRecorder {
    hash: RunningHash,
    piece_bytes: usize,
    pieces: Pieces,
}

impl PieceRecorder {
    pub(crate) fn record(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (now, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.piece_bytes));
            self.hash.update(now);
            self.piece_bytes += now.len();
            if self.piece_bytes == PIECE_BYTES {
                self.end_piece();
            }
            bytes = rest;
        }
    }

    fn end_piece(&mut self) {
        self.pieces.0.push(self.digest());
        self.piece_bytes = 0;
    }

    /// Returns the SHA-256 of all bytes so far.
    pub(crate) fn digest(&self) -> [u8; 32] {
        self.hash.digest()
    }

    /// Returns the digests of all pieces so far, including a final partial piece.
    pub(crate) fn pieces(&self) -> Pieces {
        let mut pieces = self.pieces.clone();
        if self.piece_bytes > 0 {
            pieces.0.push(self.digest());
        }
        pieces
    }
}

/// A reader for the second read. It fails at the first piece that differs from its recorded digest.
pub(crate) struct VerifyingReader<F> {
    inner: F,
    wanted: std::vec::IntoIter<[u8; 32]>,
    hash: RunningHash,
    piece: Vec<u8>,
    /// Number of bytes of `piece` that have been returned.
    given: usize,
}

impl<F: Read> VerifyingReader<F> {
    pub(crate) fn new(inner: F, wanted: Pieces) -> VerifyingReader<F> {
        let (wanted, piece) = (wanted.0.into_iter(), Vec::new());
        VerifyingReader { inner, wanted, hash: RunningHash::default(), piece, given: 0 }
    }

    /// Reads the next piece, and fails if it has changed.
    fn next_piece(&mut self) -> io::Result<()> {
        let mut piece = std::mem::take(&mut self.piece);
        piece.clear();
        self.given = 0;
        (&mut self.inner).take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        self.hash.update(&piece);
        let now = self.hash.digest();
        let is_same = match self.wanted.next() {
            Some(wanted) => !piece.is_empty() && wanted == now,
            None => piece.is_empty(),
        };
        if !is_same {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it has changed since it was checked"));
        }
        self.piece = piece;
        Ok(())
    }
}

impl<F: Read> Read for VerifyingReader<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.given == self.piece.len() {
            self.next_piece()?;
        }
        let given = (&self.piece[self.given..]).read(into)?;
        self.given += given;
        Ok(given)
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    fn pieces_of(bytes: &[u8], step: usize) -> Pieces {
        let mut recorder = PieceRecorder::default();
        bytes.chunks(step).for_each(|part| recorder.record(part));
        assert_eq!(recorder.digest(), <[u8; 32]>::from(Sha256::digest(bytes)));
        recorder.pieces()
    }

    /// Returns the number of bytes that could be read, and whether the read succeeded.
    fn read(bytes: &[u8], wanted: &Pieces) -> (usize, bool) {
        let (mut given, mut into) = (0, vec![0; 70_000]);
        let mut compared = VerifyingReader::new(bytes, wanted.clone());
        loop {
            match compared.read(&mut into) {
                Ok(0) => return (given, true),
                Ok(count) => {
                    assert_eq!(into[..count], bytes[given..given + count]);
                    given += count;
                }
                Err(_) => return (given, false),
            }
        }
    }

    #[test]
    fn a_modified_piece_yields_no_bytes() {
        for length in
            [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES, 3 * PIECE_BYTES + 9]
        {
            let data: Vec<u8> = (0..length as u32).map(|n| (n ^ (n >> 9)) as u8).collect();
            let wanted = pieces_of(&data, 99_991);
            assert_eq!(wanted, pieces_of(&data, PIECE_BYTES * 2));
            assert_eq!(read(&data, &wanted), (length, true));
            let longer = [&data[..], b"x"].concat();
            assert_eq!(
                read(&longer, &wanted),
                (length / PIECE_BYTES * PIECE_BYTES, false),
                "{length} and one more"
            );
            for at in [0, length / 2, length.saturating_sub(1)].into_iter().filter(|at| *at < length) {
                let before = at / PIECE_BYTES * PIECE_BYTES;
                let mut changed = data.clone();
                changed[at] ^= 1;
                assert_eq!(read(&changed, &wanted), (before, false), "{length}, byte {at}");
                assert_eq!(read(&data[..at], &wanted), (before, false), "{length}, cut at {at}");
            }
        }
    }
}
