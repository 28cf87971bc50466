//! Implements Redis's setting `notify-keyspace-events`, which selects the key changes that are published and
//! their channels.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::channels::Message;
use crate::reader::{BadBytes, Reader};

/// The letter of each bit, in the order in which Redis prints them.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The bits of the first ten letters, which `A` abbreviates.
const ALL: u16 = (1 << 10) - 1;

/// The keyspace notification setting of one namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvents {
    bits: u16,
    /// The database number that appears in the channel names.
    database: u8,
}

fn bit_of(letter: char) -> Option<u16> {
    if letter == 'A' { Some(ALL) } else { LETTERS.find(letter).map(|place| 1 << place) }
}

impl KeyEvents {
    /// Parses the letters of the setting. Returns `None` if a letter is unknown.
    pub fn parse(letters: &[u8], database: u8) -> Option<KeyEvents> {
        let bits = letters.iter().try_fold(0, |bits, letter| Some(bits | bit_of(char::from(*letter))?))?;
        Some(KeyEvents { bits, database })
    }

    /// Returns whether any letter is set.
    pub fn is_on(self) -> bool {
        self.bits != 0
    }

    fn has(self, letter: char) -> bool {
        bit_of(letter).is_some_and(|bit| self.bits & bit == bit)
    }

    /// Returns the keyspace and keyevent messages to publish for an event. `class` is the event's letter.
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

    /// Appends the setting as a u16 with the letter bits, followed by the u8 database number.
    pub fn encode(self, out: &mut BytesMut) {
        out.put_u16(self.bits);
        out.put_u8(self.database);
    }

    /// Reads a setting that [`KeyEvents::encode`] wrote.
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
