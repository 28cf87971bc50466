//! Generates the keys and values of a benchmark. The generator is seeded, so every run sends the same data.

/// Random values are slices of a pool that is this much larger than one value. The pool is far larger than a
/// compressed block or a compressor's window, so neighbouring values practically never overlap.
const POOL_SLACK_BYTES: usize = 16 * 1024 * 1024;
/// A prime above the largest number of keys. Multiplying by it permutes the key numbers.
const PERMUTATION_PRIME: u64 = 2_654_435_761;

/// An xorshift64 generator. Keys only need to be well spread, so it need not be unpredictable.
pub(crate) struct Generator(u64);

impl Generator {
    pub(crate) fn of_client(client: u32) -> Generator {
        Generator(0x9E37_79B9_7F4A_7C15u64.wrapping_mul(u64::from(client) + 1))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Draws a number below `keys` uniformly.
    pub(crate) fn uniform_key(&mut self, keys: u64) -> u64 {
        self.next() % keys
    }

    /// Draws a number below `keys` following Zipf's law: the n-th most popular key is drawn in proportion to
    /// about 1/n. Popular keys are scattered, so that they are not neighbours on disk.
    pub(crate) fn skewed_key(&mut self, keys: u64) -> u64 {
        let fraction = (self.next() >> 11) as f64 / (1u64 << 53) as f64;
        let rank = ((keys + 1) as f64).powf(fraction) as u64 - 1;
        rank.min(keys - 1) * PERMUTATION_PRIME % keys
    }
}

/// The values that all clients of a load write.
pub(crate) struct Values {
    pool: Vec<u8>,
    value_bytes: usize,
}

impl Values {
    /// Creates a single value that repeats the letter x.
    pub(crate) fn repeated(value_bytes: usize) -> Values {
        Values { pool: vec![b'x'; value_bytes], value_bytes }
    }

    /// Creates values that a store cannot compress.
    pub(crate) fn random(value_bytes: usize) -> Values {
        let mut generator = Generator::of_client(u32::MAX);
        let bytes = std::iter::repeat_with(|| generator.next().to_le_bytes()).flatten();
        Values { pool: bytes.take(value_bytes + POOL_SLACK_BYTES).collect(), value_bytes }
    }

    pub(crate) fn pick(&self, generator: &mut Generator) -> &[u8] {
        let starts = self.pool.len() - self.value_bytes + 1;
        &self.pool[generator.next() as usize % starts..][..self.value_bytes]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_of_the_keys_gets_most_skewed_requests() {
        let (keys, draws) = (1000, 200_000);
        let mut counts = vec![0; keys];
        let mut generator = Generator::of_client(0);
        (0..draws).for_each(|_| counts[generator.skewed_key(keys as u64) as usize] += 1);
        counts.sort_unstable_by(|a, b| b.cmp(a));
        // The expected share is ln 101 / ln 1001.
        assert_eq!(counts[..100].iter().sum::<usize>() * 20 / draws, 13);
        assert!(counts[keys - 1] > 0, "every key is drawn");
        assert_eq!(generator.skewed_key(1), 0);
    }

    #[test]
    fn random_values_do_not_compress() {
        let compressed_bytes = |values: Values| {
            let mut generator = Generator::of_client(0);
            let written: Vec<u8> = (0..200).flat_map(|_| values.pick(&mut generator).to_vec()).collect();
            assert_eq!(written.len(), 200_000);
            zstd::encode_all(&written[..], 3).unwrap().len()
        };
        assert!(compressed_bytes(Values::random(1000)) > 190_000);
        assert!(compressed_bytes(Values::repeated(1000)) < 1000);
    }
}
