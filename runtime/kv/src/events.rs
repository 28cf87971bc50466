//! `notify-keyspace-events`: which changes of keys are published, and on which channels.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::channels::Message;
use crate::reader::{BadBytes, Reader};

/// One for each bit, in the order in which Redis writes them.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The first ten, for which `A` stands.
const ALL: u16 = (1 << 10) - 1;

/// Of one namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyEvents {
    bits: u16,
    /// The number in the names of the channels.
    database: u8,
}

fn bit_of(letter: char) -> Option<u16> {
    if letter == 'A' { Some(ALL) } else { LETTERS.find(letter).map(|place| 1 << place) }
}

impl KeyEvents {
    /// `None` if a letter means nothing.
    pub fn parse(letters: &[u8], database: u8) -> Option<KeyEvents> {
        let bits = letters.iter().try_fold(0, |bits, letter| Some(bits | bit_of(char::from(*letter))?))?;
        Some(KeyEvents { bits, database })
    }

    /// Whether anything is asked for.
    pub fn is_on(self) -> bool {
        self.bits != 0
    }

    fn has(self, letter: char) -> bool {
        bit_of(letter).is_some_and(|bit| self.bits & bit == bit)
    }

    /// What is published of an event, whose class is a letter.
    pub fn messages(self, class: char, event: &'static str, key: &[u8]) -> impl Iterator<Item = Message> {
        let both = [('K', "space", key, event.as_bytes()), ('E', "event", event.as_bytes(), key)];
        both.into_iter().filter(move |(letter, ..)| self.has(class) && self.has(*letter)).map(
            move |(_, kind, name, payload)| Message {
                channel: [format!("__key{kind}@{}__:", self.database).as_bytes(), name].concat().into(),
                payload: Bytes::copy_from_slice(payload),
                is_sharded: false,
            },
        )
    }

    /// u16 letters, u8 database.
    pub fn encode(self, out: &mut BytesMut) {
        out.put_u16(self.bits);
        out.put_u8(self.database);
    }

    /// The reverse.
    pub fn decode(reader: &mut Reader<'_>) -> Result<KeyEvents, BadBytes> {
        Ok(KeyEvents { bits: reader.u16()?, database: reader.u8()? })
    }
}

impl fmt::Display for KeyEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = if self.has('A') { "AnKEm" } else { LETTERS };
        f.write_str(&letters.replace(|letter| !self.has(letter), ""))
    }
}
