//! Turns a page of a snapshot into the records or the lines of an export. A page may pack consecutive strings
//! into a run ([`dkc_cluster::control::packed`]).

use dkc_cluster::control::ExportedRecord;
use dkc_cluster::control::packed::{self, PackedString};

/// The most records in a batch, which a copy between clusters sends as one import.
const BATCH_RECORDS: usize = 1000;

/// A server has sent a run that cannot be unpacked.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a server has sent a malformed page")]
pub struct MalformedPage;

/// One record of a page.
pub(crate) enum Entry<'r> {
    Packed(PackedString<'r>),
    Whole(ExportedRecord),
}

/// Visits the records of a page in their order.
pub(crate) fn each_entry<E>(
    page: Vec<ExportedRecord>,
    malformed: impl Fn() -> E,
    mut visit: impl FnMut(Entry<'_>) -> Result<(), E>,
) -> Result<(), E> {
    for record in page {
        let Some(run) = packed::run_in(&record) else {
            visit(Entry::Whole(record))?;
            continue;
        };
        let run = run.to_bytes().map_err(|_| malformed())?;
        let mut rest = &run[..];
        while !rest.is_empty() {
            visit(Entry::Packed(PackedString::unpack(&mut rest).ok_or_else(&malformed)?))?;
        }
    }
    Ok(())
}

/// Returns the records of a page in batches. An empty page has one empty batch.
pub fn batches(page: Vec<ExportedRecord>) -> Result<Vec<Vec<ExportedRecord>>, MalformedPage> {
    let mut batches = vec![Vec::new()];
    each_entry(
        page,
        || MalformedPage,
        |entry| {
            let record = match entry {
                Entry::Packed(string) => string.to_record(),
                Entry::Whole(record) => record,
            };
            match batches.last_mut().filter(|batch| batch.len() < BATCH_RECORDS) {
                Some(batch) => batch.push(record),
                None => batches.push(vec![record]),
            }
            Ok(())
        },
    )
    .map(|()| batches)
}

/// Returns the lines of the records whose keys have the prefix, and their number. Database 0 is not named.
pub fn lines(
    page: Vec<ExportedRecord>,
    prefix: &[u8],
    database: u32,
) -> Result<(Vec<u8>, u64), MalformedPage> {
    let (mut out, mut count, field) = (Vec::new(), 0, format!("\"database\":{database},"));
    each_entry(
        page,
        || MalformedPage,
        |entry| {
            let start = out.len();
            match entry {
                Entry::Packed(string) if string.key.starts_with(prefix) => string.write_line(&mut out),
                Entry::Whole(record) if record.key.to_bytes().is_ok_and(|key| key.starts_with(prefix)) => {
                    serde_json::to_writer(&mut out, &record).expect("a record is plain data");
                    out.push(b'\n');
                }
                _ => return Ok(()),
            }
            if database > 0 {
                out.splice(start + 1..start + 1, field.bytes());
            }
            count += 1;
            Ok(())
        },
    )
    .map(|()| (out, count))
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::{Blob, ExportedContent};

    use super::*;

    fn string(key: &str) -> PackedString<'_> {
        PackedString { key: key.as_bytes(), value: b"v", attributes: Default::default() }
    }

    fn run_of(keys: &[&str]) -> ExportedRecord {
        let mut run = Vec::new();
        keys.iter().for_each(|key| string(key).pack(&mut run));
        packed::record_of_run(&run).unwrap()
    }

    #[test]
    fn a_run_gives_the_same_records_and_lines_as_its_strings() {
        let set = ExportedRecord {
            content: ExportedContent::Set(vec![Blob::Text("m".into())]),
            ..string("a:set").to_record()
        };
        let packed = vec![run_of(&["a:1", "b:1"]), set.clone(), run_of(&["a:2"])];
        let plain =
            vec![string("a:1").to_record(), string("b:1").to_record(), set, string("a:2").to_record()];
        assert_eq!(batches(packed.clone()), Ok(vec![plain.clone()]));
        for (prefix, database, count) in [("", 0, 4), ("a:", 3, 3), ("c", 0, 0)] {
            let found = lines(packed.clone(), prefix.as_bytes(), database).unwrap();
            assert_eq!(found, lines(plain.clone(), prefix.as_bytes(), database).unwrap());
            assert_eq!(found.1, count);
        }
        let line = r#"{"database":3,"key":{"text":"k"},"type":"string","value":{"text":"v"}}"#;
        assert_eq!(lines(vec![run_of(&["k"])], b"", 3).unwrap().0, format!("{line}\n").into_bytes());
    }

    #[test]
    fn a_long_run_is_divided_and_a_cut_one_is_refused() {
        let lengths =
            batches(vec![run_of(&["k"; BATCH_RECORDS + 1])]).unwrap().into_iter().map(|it| it.len());
        assert_eq!(Vec::from_iter(lengths), [BATCH_RECORDS, 1]);
        let run = packed::run_in(&run_of(&["k"])).unwrap().to_bytes().unwrap();
        assert_eq!(batches(Vec::from_iter(packed::record_of_run(&run[..run.len() - 1]))), Err(MalformedPage));
    }
}
