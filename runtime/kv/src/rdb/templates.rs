//! Reads the hashes of Redis 8.10 (RDB version 15) that share their field names through a *template*.
//!
//! ```text
//! template (opcode 242)  id | count | field…
//! type 29                fields | listpack of an id and the values
//! type 30                listpack of the template's id and the values
//! type 31                fields | value…
//! type 32                the template's id | value…
//! fields                 0 | listpack, or 1 | count | field…
//! ```
//!
//! The source is redis/librdb#107 and redis/redis#15364. `DUMP` writes only the types 29 and 31.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::packed::listpack;
use super::source::Source;
use super::{BadDump, Read};
use crate::number::parse_exact;
use crate::operation::Content;

pub(crate) const OPCODE: u8 = 242;
pub(crate) const LISTPACK: u8 = 29;
const LISTPACK_REFERENCE: u8 = 30;
const ARRAY: u8 = 31;
pub(crate) const ARRAY_REFERENCE: u8 = 32;

/// The field names of each template that a file has defined so far.
#[derive(Default)]
pub(crate) struct Templates(BTreeMap<u64, Vec<Bytes>>);

impl Templates {
    pub(crate) fn read_definition(&mut self, from: &mut Source<'_>) -> Read<()> {
        self.0.insert(from.number()?, from.texts(1)?);
        Ok(())
    }

    pub(crate) fn read_hash(&self, kind: u8, from: &mut Source<'_>) -> Read<Content> {
        let known = |id: u64| self.0.get(&id).cloned().ok_or(BadDump::Content);
        let own = if matches!(kind, LISTPACK | ARRAY) { Some(read_fields(from)?) } else { None };
        let (fields, values) = if matches!(kind, LISTPACK | LISTPACK_REFERENCE) {
            let mut values = from.read_packed(listpack)?.into_iter();
            let id = values.next().and_then(|id| parse_exact(&id)).ok_or(BadDump::Content)?;
            (own.map_or_else(|| known(id as u64), Ok)?, Vec::from_iter(values))
        } else {
            let fields = own.map_or_else(|| known(from.number()?), Ok)?;
            from.allowance.count_items(fields.len())?;
            let values = fields.iter().map(|_| from.text()).collect::<Read<Vec<Bytes>>>()?;
            (fields, values)
        };
        if fields.len() != values.len() {
            return Err(BadDump::Content);
        }
        Ok(Content::Hash(fields.into_iter().zip(values).collect()))
    }
}

fn read_fields(from: &mut Source<'_>) -> Read<Vec<Bytes>> {
    match from.length()? {
        0 => from.read_packed(listpack),
        1 => from.texts(1),
        _ => Err(BadDump::Content),
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::{SaveFile, decode_dump, decode_dump_bounded};
    use super::super::packed::to_listpack;
    use super::*;

    fn packed(items: &[&'static str]) -> Vec<u8> {
        let bytes = to_listpack(&Vec::from_iter(items.iter().copied().map(Bytes::from)));
        [vec![bytes.len() as u8], bytes].concat()
    }

    fn hash() -> Content {
        Content::Hash(vec![("a".into(), "x".into()), ("b".into(), "y".into())])
    }

    #[test]
    fn a_file_has_hashes_that_refer_to_its_templates() {
        let keys = [&b"\x1e\x01k"[..], &packed(&["7", "x", "y"]), b"\x20\x01l\x07\x01x\x01y"].concat();
        let read = |id: u8| {
            let file = [&b"REDIS0015\xf2"[..], &[id], b"\x02\x01a\x01b", &keys, b"\xff", &[0; 8]].concat();
            let mut bytes = &file[..];
            let mut file = SaveFile::new(&mut bytes);
            std::iter::from_fn(|| file.next_key().transpose())
                .map(|key| Ok(key?.content))
                .collect::<Result<Vec<_>, String>>()
        };
        assert_eq!(read(7), Ok(vec![Some(hash()); 2]));
        assert!(read(8).is_err());
    }

    #[test]
    fn a_dump_has_its_own_field_names() {
        let with_listpacks = [&b"\x1d\x00"[..], &packed(&["a", "b"]), &packed(&["0", "x", "y"])].concat();
        for body in [&with_listpacks[..], b"\x1f\x01\x02\x01a\x01b\x01x\x01y"] {
            let payload = [body, &[15, 0], &[0; 8]].concat();
            assert_eq!(decode_dump(&payload), Ok((Some(hash()), Vec::new())));
            assert_eq!(decode_dump_bounded(&payload.into()), Ok(Some(hash().into())));
        }
    }
}
