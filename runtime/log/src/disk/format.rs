//! Encodes and decodes log segments, without accessing files. A segment is a header followed by consecutive
//! records. All numbers are little endian.
//!
//! *Invariant:* a record is valid only if its checksum matches. The checksum covers the record's offset and
//! the segment's salt, which changes each time the file is reused. So neither a record from the file's
//! earlier use nor bytes inside a client's value can pass as a record of this segment.
//!
//! *Invariant:* every record carries the offset at which its round (the writes before one fdatasync) began.
//! Everything before that offset was durable when the record was written. This distinguishes damage from a
//! torn last round.

/// The first bytes of every segment.
const MAGIC: [u8; 8] = *b"dkcdlog\n";
pub(crate) const FORMAT_VERSION: u16 = dkc_cluster::versions::LOG_FORMAT as u16;
/// The header has a page to itself, so that writing records never rewrites it.
pub(crate) const HEADER_BYTES: usize = 4096;
const HEADER_USED_BYTES: usize = 40;
/// The size of a record's header. Its fields, with their sizes in bytes, are: checksum (4), payload length
/// (4), low half of the segment's generation (4), start offset of the round (4), index (8), group (2), kind
/// (1) and zeros (5).
pub(crate) const RECORD_HEADER_BYTES: usize = 32;
/// The alignment of records, which limits the offsets that recovery must search for surviving records.
const ALIGN_BYTES: usize = 8;
/// The space that every segment reserves for its last record, the seal.
pub(crate) const SEAL_BYTES: usize = RECORD_HEADER_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's sequence number in the log.
    pub generation: u64,
    /// A random number that changes each time the file is reused.
    pub salt: u64,
    pub segment_bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Damaged(&'static str),
    Version(u16),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordKind {
    /// A log entry. It also truncates all existing entries from its index on.
    Entry = 1,
    /// A copy of a live entry from a segment that is about to be retired. It truncates nothing.
    Rewritten = 2,
    Vote = 3,
    Committed = 4,
    /// Truncates all entries from the index on.
    Truncate = 5,
    /// Purges all entries up to and including the index. The payload is the caller's opaque id of that entry.
    Purge = 6,
    /// The group has left this server, so all its earlier records are obsolete.
    Drop = 7,
    /// The group's first live index. Written at the start of each segment, and after the log is opened.
    First = 8,
    /// An empty record that proves that everything before its round is durable.
    Mark = 9,
    /// The last record of a segment that has a successor.
    Seal = 10,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<RecordKind> {
        use RecordKind::*;
        [Entry, Rewritten, Vote, Committed, Truncate, Purge, Drop, First, Mark, Seal]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogRecord<'a> {
    pub kind: RecordKind,
    pub group: u16,
    pub index: u64,
    /// The offset at which this record's round began.
    pub round: u32,
    pub payload: &'a [u8],
}

/// Returns the size on disk of a record with this payload length, including header and padding.
pub(crate) fn record_bytes(payload_length: usize) -> usize {
    (RECORD_HEADER_BYTES + payload_length).next_multiple_of(ALIGN_BYTES)
}

pub(crate) fn encode_header(header: &SegmentHeader) -> [u8; HEADER_BYTES] {
    let mut page = [0; HEADER_BYTES];
    page[0..8].copy_from_slice(&MAGIC);
    page[8..10].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    page[12..20].copy_from_slice(&header.generation.to_le_bytes());
    page[20..28].copy_from_slice(&header.salt.to_le_bytes());
    page[28..36].copy_from_slice(&header.segment_bytes.to_le_bytes());
    let checksum = crc32fast::hash(&page[0..36]);
    page[36..HEADER_USED_BYTES].copy_from_slice(&checksum.to_le_bytes());
    page
}

/// Decodes a segment header. The version is checked before the checksum, because a later format may place its
/// checksum elsewhere.
pub(crate) fn decode_header(page: &[u8]) -> Result<SegmentHeader, BadHeader> {
    if page.len() < HEADER_BYTES {
        return Err(BadHeader::Damaged("the file is shorter than a header"));
    }
    if page[0..8] != MAGIC {
        return Err(BadHeader::Damaged("the file is not a log segment"));
    }
    let version = u16::from_le_bytes([page[8], page[9]]);
    if version != FORMAT_VERSION {
        return Err(BadHeader::Version(version));
    }
    if crc32fast::hash(&page[0..36]) != u32_at(page, 36) {
        return Err(BadHeader::Damaged("checksum mismatch in the segment's header"));
    }
    Ok(SegmentHeader {
        generation: u64_at(page, 12),
        salt: u64_at(page, 20),
        segment_bytes: u64_at(page, 28),
    })
}

/// Appends the record to `buffer`. `offset` is the record's position in the segment.
pub(crate) fn encode(buffer: &mut Vec<u8>, segment: &SegmentHeader, offset: u32, record: &LogRecord<'_>) {
    let start = buffer.len();
    encode_record_header(buffer, segment, offset, record);
    buffer.extend_from_slice(record.payload);
    buffer.resize(start + record_bytes(record.payload.len()), 0);
}

/// Like [`encode`], but leaves out the payload and the padding.
pub(crate) fn encode_record_header(
    buffer: &mut Vec<u8>,
    segment: &SegmentHeader,
    offset: u32,
    record: &LogRecord<'_>,
) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    buffer.extend_from_slice(&(record.payload.len() as u32).to_le_bytes());
    buffer.extend_from_slice(&(segment.generation as u32).to_le_bytes());
    buffer.extend_from_slice(&record.round.to_le_bytes());
    buffer.extend_from_slice(&record.index.to_le_bytes());
    buffer.extend_from_slice(&record.group.to_le_bytes());
    buffer.push(record.kind as u8);
    buffer.extend_from_slice(&[0; 5]);
    let checksum = checksum(segment, offset, &[&buffer[start + 4..], record.payload]);
    buffer[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Decodes the record at the start of `bytes`, which is at `offset` in the segment. Returns `None` if there
/// is no valid record.
pub(crate) fn decode<'a>(bytes: &'a [u8], segment: &SegmentHeader, offset: u32) -> Option<LogRecord<'a>> {
    let header = bytes.get(..RECORD_HEADER_BYTES)?;
    if u32_at(header, 8) != segment.generation as u32 {
        return None;
    }
    let intact = bytes.get(..RECORD_HEADER_BYTES.checked_add(u32_at(header, 4) as usize)?)?;
    let kind = RecordKind::from_byte(header[26])?;
    if checksum(segment, offset, &[&intact[4..]]) != u32_at(header, 0) {
        return None;
    }
    Some(LogRecord {
        kind,
        group: u16::from_le_bytes([header[24], header[25]]),
        index: u64_at(header, 16),
        round: u32_at(header, 12),
        payload: &intact[RECORD_HEADER_BYTES..],
    })
}

/// How a segment's sequence of valid records ends.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    /// The last record is a seal, so the log continues in the next segment.
    Sealed,
    /// The records end at offset `at`. `has_leftovers` is true if intact records of a torn round follow.
    Open { at: u32, has_leftovers: bool },
    /// The record at offset `at` is invalid, although the later record at `later_record` proves that it was
    /// durable.
    Damaged { at: u32, later_record: u32 },
}

/// Visits the valid records of a segment in order, except the seal, and returns how they end.
pub(crate) fn scan<E>(
    bytes: &[u8],
    segment: &SegmentHeader,
    mut visit: impl FnMut(u32, LogRecord<'_>) -> Result<(), E>,
) -> Result<SegmentEnd, E> {
    let mut at = HEADER_BYTES;
    while let Some(record) = bytes.get(at..).and_then(|rest| decode(rest, segment, at as u32)) {
        if record.kind == RecordKind::Seal {
            return Ok(SegmentEnd::Sealed);
        }
        visit(at as u32, record)?;
        at += record_bytes(record.payload.len());
    }
    Ok(classify_end(bytes, segment, at))
}

/// Searches the bytes after the last valid record, to distinguish a torn last round from damage.
fn classify_end(bytes: &[u8], segment: &SegmentHeader, at: usize) -> SegmentEnd {
    let mut has_leftovers = false;
    let mut place = at + ALIGN_BYTES;
    while place + RECORD_HEADER_BYTES <= bytes.len() {
        match decode(&bytes[place..], segment, place as u32) {
            Some(record) if record.round as usize > at => {
                return SegmentEnd::Damaged { at: at as u32, later_record: place as u32 };
            }
            Some(record) => {
                has_leftovers = true;
                place += record_bytes(record.payload.len());
            }
            None => place += ALIGN_BYTES,
        }
    }
    SegmentEnd::Open { at: at as u32, has_leftovers }
}

fn checksum(segment: &SegmentHeader, offset: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    let mut place = [0; 12];
    place[0..8].copy_from_slice(&segment.salt.to_le_bytes());
    place[8..12].copy_from_slice(&offset.to_le_bytes());
    hasher.update(&place);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: SegmentHeader =
        SegmentHeader { generation: 7, salt: 0x1122_3344_5566_7788, segment_bytes: 8192 };

    fn record(index: u64, round: u32, payload: &[u8]) -> LogRecord<'_> {
        LogRecord { kind: RecordKind::Entry, group: 3, index, round, payload }
    }

    /// Returns a segment with these records, and the offset of each.
    fn segment_of(records: &[LogRecord<'_>]) -> (Vec<u8>, Vec<u32>) {
        let mut bytes = encode_header(&SEGMENT).to_vec();
        let mut offsets = Vec::new();
        for record in records {
            let place = bytes.len() as u32;
            offsets.push(place);
            encode(&mut bytes, &SEGMENT, place, record);
        }
        bytes.resize(SEGMENT.segment_bytes as usize, 0);
        (bytes, offsets)
    }

    fn check(bytes: &[u8], want_indexes: &[u64], want: SegmentEnd) {
        let mut indexes = Vec::new();
        let ending = scan(bytes, &SEGMENT, |_, record| {
            indexes.push(record.index);
            Ok::<(), ()>(())
        });
        assert_eq!((indexes.as_slice(), ending), (want_indexes, Ok(want)));
    }

    #[test]
    fn the_encoding_of_format_one_never_changes() {
        let header = SegmentHeader { generation: 1, salt: 2, segment_bytes: 3 };
        assert_eq!(
            hex(&encode_header(&header)[..HEADER_USED_BYTES]),
            "646b63646c6f670a01000000010000000000000002000000000000000300000000000000ac11dbb7"
        );
        let mut bytes = Vec::new();
        encode(&mut bytes, &header, 4096, &record(5, 4096, b"abc"));
        assert_eq!(
            hex(&bytes),
            "3f503dfd030000000100000000100000050000000000000003000100000000006162630000000000"
        );
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn records_are_read_back_in_order() {
        let (bytes, _) =
            segment_of(&[record(1, 4096, b""), record(2, 4096, b"x"), record(3, 4096, &[9; 100])]);
        check(&bytes, &[1, 2, 3], SegmentEnd::Open { at: 4096 + 32 + 40 + 136, has_leftovers: false });
    }

    #[test]
    fn damage_to_synced_records_is_distinguished_from_a_torn_tail() {
        let (intact, offsets) =
            segment_of(&[record(1, 4096, b"a"), record(2, 4136, b"b"), record(3, 4136, b"c")]);
        let mut damaged = intact.clone();
        damaged[offsets[0] as usize + 32] ^= 1;
        check(&damaged, &[], SegmentEnd::Damaged { at: offsets[0], later_record: offsets[1] });
        let mut torn = intact;
        torn[offsets[1] as usize + 32] ^= 1;
        check(&torn, &[1], SegmentEnd::Open { at: offsets[1], has_leftovers: true });
    }

    #[test]
    fn a_record_of_another_segment_generation_or_offset_is_ignored() {
        let (bytes, offsets) = segment_of(&[record(1, 4096, b"a")]);
        let at = offsets[0] as usize;
        assert!(decode(&bytes[at..], &SEGMENT, offsets[0]).is_some());
        assert!(decode(&bytes[at..], &SegmentHeader { salt: 1, ..SEGMENT }, offsets[0]).is_none());
        assert!(decode(&bytes[at..], &SegmentHeader { generation: 8, ..SEGMENT }, offsets[0]).is_none());
        assert!(decode(&bytes[at..], &SEGMENT, offsets[0] + 8).is_none());
    }

    #[test]
    fn a_foreign_header_is_refused() {
        let valid = encode_header(&SEGMENT);
        assert_eq!(decode_header(&valid), Ok(SEGMENT));
        let mut later = valid;
        later[8] = 2;
        assert_eq!(decode_header(&later), Err(BadHeader::Version(2)));
        let mut flipped = valid;
        flipped[13] ^= 1;
        assert!(matches!(decode_header(&flipped), Err(BadHeader::Damaged(_))));
        assert!(matches!(decode_header(&[0; HEADER_BYTES]), Err(BadHeader::Damaged(_))));
        assert!(matches!(decode_header(&valid[..100]), Err(BadHeader::Damaged(_))));
    }
}
