//! Computes the longest common subsequence of two strings and its positions in both, for `LCS`.

use dkc_kv::Value;

/// A run of bytes that is contiguous in both strings, given as two inclusive ranges.
struct Match {
    one: (usize, usize),
    other: (usize, usize),
}

impl Match {
    fn length(&self) -> usize {
        self.one.1 - self.one.0 + 1
    }
}

/// The dynamic-programming table: the subsequence's length for every pair of prefixes, in row-major order.
struct Lengths {
    width: usize,
    all: Vec<u32>,
}

impl Lengths {
    fn compute(one: &[u8], other: &[u8]) -> Lengths {
        let width = other.len() + 1;
        let mut all = vec![0_u32; (one.len() + 1) * width];
        for (i, a) in one.iter().enumerate() {
            for (j, b) in other.iter().enumerate() {
                let at = (i + 1) * width + j + 1;
                all[at] =
                    if a == b { all[i * width + j] + 1 } else { all[i * width + j + 1].max(all[at - 1]) };
            }
        }
        Lengths { width, all }
    }

    fn at(&self, i: usize, j: usize) -> u32 {
        self.all[i * self.width + j]
    }

    /// Visits the positions of the subsequence's bytes in both strings, from last to first.
    fn walk(&self, one: &[u8], other: &[u8], mut visit: impl FnMut(usize, usize)) {
        let (mut i, mut j) = (one.len(), other.len());
        while i > 0 && j > 0 {
            if one[i - 1] == other[j - 1] {
                (i, j) = (i - 1, j - 1);
                visit(i, j);
            } else if self.at(i - 1, j) > self.at(i, j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
    }
}

pub(crate) fn longest(one: &[u8], other: &[u8]) -> Vec<u8> {
    let mut common = Vec::new();
    Lengths::compute(one, other).walk(one, other, |i, _| common.push(one[i]));
    common.reverse();
    common
}

/// Builds the answer of `LCS IDX`: the matches from last to first, and the total length.
pub(crate) fn ranges(one: &[u8], other: &[u8], length_min: u64, with_length: bool) -> Value {
    let lengths = Lengths::compute(one, other);
    let mut all: Vec<Match> = Vec::new();
    lengths.walk(one, other, |i, j| match all.last_mut() {
        Some(last) if last.one.0 == i + 1 && last.other.0 == j + 1 => (last.one.0, last.other.0) = (i, j),
        _ => all.push(Match { one: (i, i), other: (j, j) }),
    });
    let pair = |(from, to): (usize, usize)| Value::Array(vec![Value::count(from), Value::count(to)]);
    let matches = all.iter().filter(|found| found.length() as u64 >= length_min).map(|found| {
        let length = with_length.then(|| Value::count(found.length()));
        Value::Array([pair(found.one), pair(found.other)].into_iter().chain(length).collect())
    });
    Value::Map(vec![
        Value::Text("matches".into()),
        Value::Array(matches.collect()),
        Value::Text("len".into()),
        Value::Integer(i64::from(lengths.at(one.len(), other.len()))),
    ])
}
