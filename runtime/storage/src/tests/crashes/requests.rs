//! Defines the messages between the models and the child process, and the values that they write.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::net::UnixStream;
use std::sync::LazyLock;

use bytes::Bytes;
use fastrand::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ROW_MAX_BYTES;
use crate::space::blob_files::SEPARATE_FROM_BYTES;

/// The tablets use the slots `0..SLOTS`.
pub(crate) const SLOTS: u16 = 16;
pub(crate) const ROWS_PER_SLOT: u8 = 20;
/// A row kind that belongs to a slot, and one that is private to a group.
const SLOT_KIND: u8 = 4;
const PRIVATE_KIND: u8 = 1;
const PRIVATE_ROWS: u8 = 4;

const SOURCE_BYTES: usize = 2 << 20;
/// Every value is a piece of these bytes. Their first half is random, and their second half compresses well.
static SOURCE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut bytes = vec![0; SOURCE_BYTES];
    Rng::with_seed(0).fill(&mut bytes);
    let compressible: Vec<[u8; 64]> = bytes[..SOURCE_BYTES / 64].iter().map(|byte| [*byte; 64]).collect();
    bytes.extend_from_slice(compressible.as_flattened());
    bytes.into()
});

/// The sizes at which the store, the engine or the log treats a value differently: separation into a blob
/// file, copying and the size of a block, a blob file, and one step of an ingestion.
const THRESHOLDS: [usize; 4] = [SEPARATE_FROM_BYTES as usize, 4096, 512 << 10, 1 << 20];

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Value {
    offset: usize,
    length: usize,
}

/// The length and the checksum of a value.
pub(crate) type Fingerprint = (usize, u32);

pub(crate) fn fingerprint(bytes: &[u8]) -> Fingerprint {
    (bytes.len(), crc32fast::hash(bytes))
}

impl Value {
    pub(crate) fn bytes(self) -> Bytes {
        SOURCE.slice(self.offset..self.offset + self.length)
    }

    pub(crate) fn fingerprint(self) -> Fingerprint {
        fingerprint(&self.bytes())
    }
}

/// Draws the values of one seed. Most of them have one size, so that different files get equal totals.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Values {
    typical_bytes: usize,
    typical_percent: u8,
    is_compressible: bool,
}

impl Values {
    pub(crate) fn new(random: &mut Rng) -> Values {
        Values {
            typical_bytes: random.choice([100, 511, 512, 513, 1000, 4000, 4096, 9000]).unwrap(),
            typical_percent: random.choice([50, 90, 100, 100]).unwrap(),
            is_compressible: random.u8(..4) == 0,
        }
    }

    pub(crate) fn draw(self, random: &mut Rng) -> Value {
        let length = match (random.u8(..100) < self.typical_percent, random.u16(..1000)) {
            (true, _) => self.typical_bytes,
            (_, 0..2) => THRESHOLDS[random.usize(2..4)] + random.usize(..3) - 1,
            (_, 2..400) => THRESHOLDS[random.usize(..2)] + random.usize(..3) - 1,
            (_, 400..450) => 0,
            _ => random.usize(..6000),
        };
        self.of_length(length, random)
    }

    pub(crate) fn of_length(self, length: usize, random: &mut Rng) -> Value {
        let half = if self.is_compressible { SOURCE_BYTES } else { 0 };
        Value { offset: half + random.usize(..SOURCE_BYTES - length), length }
    }
}

/// A row: its slot, or `None` if it is private to its group, and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Row(pub Option<u16>, pub u8);

impl Row {
    /// Returns all rows of these slots and the private rows, in key order.
    pub(crate) fn all(slots: RangeInclusive<u16>) -> impl Iterator<Item = Row> {
        let of_slots = slots.flat_map(|slot| (0..ROWS_PER_SLOT).map(move |number| Row(Some(slot), number)));
        (0..PRIVATE_ROWS).map(|number| Row(None, number)).chain(of_slots)
    }

    /// Returns the row's key. One row has the longest key that the store accepts.
    pub(crate) fn key(self) -> Vec<u8> {
        let mut key = match self.0 {
            Some(slot) => [&[SLOT_KIND][..], &slot.to_be_bytes(), &[self.1]].concat(),
            None => vec![PRIVATE_KIND, self.1],
        };
        if self == Row(Some(SLOTS - 1), ROWS_PER_SLOT - 1) {
            key.resize(ROW_MAX_BYTES, 7);
        }
        key
    }

    pub(crate) fn of(key: &[u8]) -> Row {
        let row = match *key {
            [SLOT_KIND, high, low, number, ..] => Row(Some(u16::from_be_bytes([high, low])), number),
            [PRIVATE_KIND, number] => Row(None, number),
            _ => panic!("no such row was written: {key:?}"),
        };
        assert_eq!(row.key(), key);
        row
    }
}

pub(crate) type Content = BTreeMap<Row, Fingerprint>;

/// An operation on the store. Applied positions are numbers, and each is used only once in a run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StoreRequest {
    Create {
        tablet: u16,
    },
    Drop {
        tablet: u16,
    },
    Commit {
        tablet: u16,
        changes: Vec<(Row, Option<Value>)>,
        applied: u64,
        sets_membership: bool,
    },
    Split {
        tablet: u16,
        keeps: RangeInclusive<u16>,
        child: u16,
        gives: RangeInclusive<u16>,
        applied: u64,
    },
    KeepSlots {
        tablet: u16,
        slots: RangeInclusive<u16>,
    },
    /// Starts or continues an ingestion, and runs at most this many of its steps.
    Ingest {
        steps: u32,
    },
    BeginInstall {
        tablet: u16,
        rows: Vec<(Row, Value)>,
    },
    FinishInstall {
        applied: u64,
    },
    AbandonInstall,
    OpenSnapshot {
        tablet: u16,
    },
    /// Reads the oldest open snapshot and closes it.
    CloseSnapshot {
        slots: RangeInclusive<u16>,
    },
    /// Runs `Storage::reclaim` as if nothing were live, so that it merges tables and moves values.
    Reclaim,
    Merge,
    Release,
    Read {
        tablet: u16,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LogChange {
    Append { first: u64, payloads: Vec<Value> },
    Vote(Value),
    Committed(Value),
    Truncate(u64),
    Purge(u64, Value),
    Drop,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Open,
    /// Opens the log without the store.
    OpenLog,
    /// Opens the log and the store while reads fail. The child answers no further request.
    TryOpen {
        /// Whether the start verifies all tables.
        reads_all: bool,
        may_find_damage: bool,
    },
    Close,
    Store(StoreRequest),
    /// With `is_awaited`, the reply follows the change's callback. Otherwise the change is only queued.
    Log {
        group: u16,
        change: LogChange,
        is_awaited: bool,
    },
    ReadLog,
}

/// The state of a tablet or of a snapshot, as the child has read it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadBack {
    pub applied: u64,
    pub membership: u64,
    pub scanned: Content,
    /// The result of looking up every possible row.
    pub fetched: Content,
}

/// The state of a group in the log, without its commit position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoggedGroup {
    pub vote: Option<Fingerprint>,
    pub purged: Option<(u64, Fingerprint)>,
    pub entries: BTreeMap<u64, Fingerprint>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Reply {
    /// The durable applied position of every open tablet.
    pub durable: BTreeMap<u16, u64>,
    pub reading: ReadBack,
    /// Each group of the log with its commit position.
    pub log: Vec<(LoggedGroup, Option<Fingerprint>)>,
}

pub(crate) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(message).unwrap();
    socket.write_all(&[&(bytes.len() as u32).to_le_bytes()[..], &bytes].concat())
}

pub(crate) fn receive<T: DeserializeOwned>(mut socket: &UnixStream) -> io::Result<T> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
    socket.read_exact(&mut bytes)?;
    Ok(postcard::from_bytes(&bytes).unwrap())
}
