//! Collects the function libraries of a Redis, for an import or a migration. It never runs their code,
//! because the shell has the operator's keys. A slave compiles them when the shell loads them.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::text::count;
use dkc_kv::rdb::decode_libraries;

/// The source code of function libraries, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Libraries(BTreeMap<String, Bytes>);

impl Libraries {
    /// Adds libraries, and replaces those of the same name.
    pub(crate) fn add(&mut self, sources: impl IntoIterator<Item = Bytes>) {
        for source in sources {
            self.0.insert(name_of(&source), source);
        }
    }

    /// Repeats a `FUNCTION` command of an append-only file, given its arguments. Redis logs the command only
    /// if it has succeeded, so a library may always replace another.
    pub(crate) fn replay(&mut self, arguments: &[Bytes]) -> Result<(), String> {
        let Some((verb, rest)) = arguments.split_first() else { return Ok(()) };
        match (&verb.to_ascii_lowercase()[..], rest) {
            (b"load", [.., source]) => self.add([source.clone()]),
            (b"delete", [name]) => drop(self.0.remove(&*String::from_utf8_lossy(name))),
            (b"flush", _) => self.0.clear(),
            (b"restore", [payload, policy @ ..]) => {
                let sources =
                    decode_libraries(payload).map_err(|_| "FUNCTION RESTORE has an invalid payload")?;
                if policy.iter().any(|word| word.eq_ignore_ascii_case(b"flush")) {
                    self.0.clear();
                }
                self.add(sources);
            }
            _ => {}
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the name and the source code of each library.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.0.iter().map(|(name, source)| (name.as_str(), source))
    }

    /// Returns their number with its noun, such as `2 function libraries`.
    pub fn count(&self) -> String {
        count(self.0.len(), "function library")
    }
}

/// Reads the name from a first line such as `#!lua name=shop`. Redis accepts no library without one.
fn name_of(source: &[u8]) -> String {
    let header = String::from_utf8_lossy(source.split(|byte| *byte == b'\n').next().unwrap_or_default());
    let mut options = header.split_whitespace().filter_map(|word| word.split_once('='));
    let name = options.find(|(option, _)| option.eq_ignore_ascii_case("name"));
    name.map_or("", |(_, name)| name.trim_matches('"')).to_owned()
}

#[cfg(test)]
mod tests {
    use dkc_kv::rdb::encode_libraries;

    use super::*;

    #[test]
    fn a_replay_keeps_the_last_version_of_each_library_that_was_not_deleted() {
        let mut all = Libraries::default();
        let mut replay = |words: &[&[u8]]| {
            all.replay(&Vec::from_iter(words.iter().map(|word| Bytes::copy_from_slice(word))))?;
            let versions =
                all.iter().map(|(name, source)| format!("{name}{}", source[source.len() - 1] as char));
            Ok::<_, String>(versions.collect::<String>())
        };
        let dump = encode_libraries(["#!lua name=c\n1"].into_iter());
        assert_eq!(replay(&[b"LOAD", b"#!lua name=a\n1"]).unwrap(), "a1");
        assert_eq!(replay(&[b"load", b"#!lua NAME=\"b\"\r\n1"]).unwrap(), "a1b1");
        assert_eq!(replay(&[b"load", b"replace", b"#!lua name=a\n2"]).unwrap(), "a2b1");
        assert_eq!(replay(&[b"delete", b"b"]).unwrap(), "a2");
        assert_eq!(replay(&[b"restore", &dump]).unwrap(), "a2c1");
        assert_eq!(replay(&[b"restore", &dump, b"FLUSH"]).unwrap(), "c1");
        assert!(replay(&[b"restore", b"damaged"]).is_err());
        assert_eq!(replay(&[b"flush", b"async"]).unwrap(), "");
    }
}
