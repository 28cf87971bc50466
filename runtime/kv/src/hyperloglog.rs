//! Implements HyperLogLogs with Redis's byte layout and hash function, so that they can be copied between
//! Redis and dkc as strings.
//!
//! ```text
//! "HYLL" | u8 0 dense, 1 sparse | 3 zeros | u64 a count, void if its highest bit is set | registers
//! dense   6 bits for each register, from the lowest bit on
//! sparse  runs: 00llllll zeros | 01llllll llllllll zeros | 1vvvvvll a value; lengths and values less 1
//! ```

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const RANK_BITS: usize = 64 - INDEX_BITS as usize;
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
const HEADER: [u8; 16] = *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
const DENSE_HEADER: [u8; 16] = *b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
/// Redis's `hll-sparse-max-bytes`.
const SPARSE_MAX_BYTES: usize = 3000;
const NOT_A_HYPERLOGLOG: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const DAMAGED: &str = "INVALIDOBJ Corrupted HLL object detected";

/// A HyperLogLog with one byte for each register. A register holds the longest run of zero bits seen in a
/// hash, plus 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HyperLogLog(Vec<u8>);

impl Default for HyperLogLog {
    fn default() -> HyperLogLog {
        HyperLogLog(vec![0; REGISTERS])
    }
}

impl HyperLogLog {
    /// Decodes the dense or the sparse form. The error is Redis's error message.
    pub fn decode(bytes: &[u8]) -> Result<HyperLogLog, &'static str> {
        let (header, body) = bytes
            .split_at_checked(HEADER.len())
            .filter(|_| bytes.starts_with(b"HYLL"))
            .ok_or(NOT_A_HYPERLOGLOG)?;
        let mut registers = Vec::with_capacity(REGISTERS);
        match header[4] {
            0 if body.len() == DENSE_BYTES => {
                registers.resize(REGISTERS, 0);
                for (four, three) in registers.as_chunks_mut().0.iter_mut().zip(body.as_chunks().0) {
                    *four = unpack(*three);
                }
            }
            1 => {
                let mut body = body.iter().copied();
                while let Some(first) = body.next().filter(|_| registers.len() <= REGISTERS) {
                    let (value, length) = match first >> 6 {
                        0 => (0, [0, first]),
                        1 => (0, [first & 63, body.next().ok_or(DAMAGED)?]),
                        _ => ((first >> 2 & 31) + 1, [0, first & 3]),
                    };
                    registers.resize(registers.len() + usize::from(u16::from_be_bytes(length)) + 1, value);
                }
            }
            _ => return Err(NOT_A_HYPERLOGLOG),
        }
        if registers.len() == REGISTERS { Ok(HyperLogLog(registers)) } else { Err(DAMAGED) }
    }

    /// Returns whether `bytes` are a dense form that these elements would not change. It decodes only their
    /// registers.
    pub fn is_dense_with(bytes: &[u8], elements: &[impl AsRef<[u8]>]) -> bool {
        is_dense(bytes)
            && elements.iter().all(|element| {
                let (index, rank) = register_of(element.as_ref());
                unpack(bytes[HEADER.len()..].as_chunks().0[index / 4])[index % 4] >= rank
            })
    }

    /// Returns what `encode` would give after these elements were added to a dense form, without decoding it.
    /// Returns `None` for other bytes, and if the sparse form might be short enough.
    pub fn add_to_dense(bytes: &[u8], elements: &[impl AsRef<[u8]>]) -> Option<Vec<u8>> {
        let mut out = is_dense(bytes).then(|| [&DENSE_HEADER, &bytes[HEADER.len()..]].concat())?;
        let groups = out[HEADER.len()..].as_chunks_mut().0;
        for (index, rank) in elements.iter().map(|element| register_of(element.as_ref())) {
            let mut four = unpack(groups[index / 4]);
            four[index % 4] = rank.max(four[index % 4]);
            groups[index / 4] = pack(four);
        }
        let mut runs = 0;
        let has_many_runs = groups.iter().map(|three| unpack(*three)).any(|[a, b, c, d]| {
            runs += usize::from(a != b) + usize::from(b != c) + usize::from(c != d);
            runs > SPARSE_MAX_BYTES
        });
        has_many_runs.then_some(out)
    }

    /// Returns the sparse form if it is short enough, and otherwise the dense form.
    pub fn encode(&self) -> Vec<u8> {
        // Each run takes at least a byte, and counting them is much faster than encoding them.
        let runs: u16 = self.0.iter().zip(&self.0[1..]).map(|(one, next)| u16::from(one != next)).sum();
        if usize::from(runs) > SPARSE_MAX_BYTES { self.dense() } else { self.shortest() }
    }

    fn shortest(&self) -> Vec<u8> {
        let mut out = HEADER.to_vec();
        for run in self.0.chunk_by(u8::eq) {
            match (run[0], run.len() - 1) {
                (0, length @ ..64) => out.push(length as u8),
                (0, length) => out.extend((0x4000 | length as u16).to_be_bytes()),
                (value @ ..=32, _) if out.len() < SPARSE_MAX_BYTES => {
                    out.extend(run.chunks(4).map(|part| 0x80 | (value - 1) << 2 | (part.len() - 1) as u8))
                }
                _ => return self.dense(),
            }
        }
        out
    }

    fn dense(&self) -> Vec<u8> {
        let mut out = DENSE_HEADER.to_vec();
        out.resize(HEADER.len() + DENSE_BYTES, 0);
        for (three, four) in out[HEADER.len()..].as_chunks_mut().0.iter_mut().zip(self.0.as_chunks().0) {
            *three = pack(*four);
        }
        out
    }

    /// Adds an element, and returns whether a register changed.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = register_of(element);
        let register = &mut self.0[index];
        std::mem::replace(register, rank.max(*register)) < rank
    }

    /// Adds all elements that `other` has counted.
    pub fn merge(&mut self, other: &HyperLogLog) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own = *other.max(own));
    }

    /// Estimates the number of distinct elements by algorithm 6 of Otmar Ertl, "New cardinality estimation
    /// algorithms for HyperLogLog sketches" (2017).
    pub fn count(&self) -> i64 {
        let mut counts = [0_u16; 64];
        self.0.iter().for_each(|rank| counts[usize::from(*rank & 63)] += 1);
        let (all, of_rank) = (REGISTERS as f64, counts.map(f64::from));
        let highest = all * tau(1.0 - of_rank[RANK_BITS + 1] / all);
        let sum = of_rank[1..=RANK_BITS].iter().rev().fold(highest, |sum, count| (sum + count) / 2.0);
        (all * all / (2.0 * std::f64::consts::LN_2) / (sum + all * sigma(of_rank[0] / all))).round() as i64
    }
}

fn is_dense(bytes: &[u8]) -> bool {
    bytes.len() == HEADER.len() + DENSE_BYTES && bytes.starts_with(b"HYLL\0")
}

fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

/// Returns the four registers in three bytes of the dense form.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2]
}

/// Returns the index of the element's register, and the least value that this register then has.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur_64a(element);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1)
}

/// The number of terms summed in `sigma` and `tau`. By then each series has converged or is effectively
/// infinite.
const TERMS: u32 = 64;

fn sigma(x: f64) -> f64 {
    let squares = std::iter::successors(Some(x * x), |x| Some(x * x));
    (0..TERMS).zip(squares).fold(x, |sum, (k, square)| sum + square * (1_u64 << k) as f64)
}

fn tau(x: f64) -> f64 {
    let roots = std::iter::successors(Some(x.sqrt()), |x| Some(x.sqrt()));
    (1..TERMS)
        .zip(roots)
        .fold(1.0 - x, |sum, (k, root)| sum - (1.0 - root) * (1.0 - root) / (1_u64 << k) as f64)
        / 3.0
}

/// Austin Appleby's MurmurHash64A, with Redis's seed.
fn murmur_64a(bytes: &[u8]) -> u64 {
    let times = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let folded = |number: u64| number ^ number >> 47;
    let hash = bytes.chunks(8).fold(0xadc8_3b19 ^ times(bytes.len() as u64), |hash, chunk| {
        let word = chunk.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        times(hash ^ if chunk.len() == 8 { times(folded(times(word))) } else { word })
    });
    folded(times(folded(hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas of different releases must store the same bytes.
    #[test]
    fn the_shortcuts_agree_with_the_whole_encoding() {
        let mut counter = HyperLogLog::default();
        for number in (0..6000_u32).map(u32::to_be_bytes) {
            if number[3] % 16 != 0 {
                counter.add(&number);
                continue;
            }
            let bytes = counter.encode();
            assert_eq!((&bytes, HyperLogLog::decode(&bytes).as_ref()), (&counter.shortest(), Ok(&counter)));
            let is_known = HyperLogLog::is_dense_with(&counter.dense(), &[number]);
            let added = HyperLogLog::add_to_dense(&counter.dense(), &[number]);
            assert_eq!(is_known, !counter.add(&number));
            assert!(added.map_or(u32::from_be_bytes(number) < 4000, |added| added == counter.encode()));
        }
    }
}
