//! Stores each [`Record`] as a text parameter.

use dkc_base::text::join;
use dkc_cluster::config::{Parameters, Setting};

use super::backup_node::BackupNode;
use super::fitted::FittedNames;
use super::model::Overrides;
use super::record::Record;
use super::twins::MovedNamespace;

fn text<'a>(own: &'a Overrides, name: &str) -> Option<&'a str> {
    if let Setting::Text(text) = own.get(name)? { Some(text) } else { None }
}

fn store_text(own: &mut Overrides, name: &str, text: String) {
    if text.is_empty() {
        own.remove(name);
    } else {
        own.insert(name.to_owned(), Setting::Text(text));
    }
}

impl Record for Option<BackupNode> {
    const NAME: &str = Parameters::BACKUP_NODE;

    fn read(own: &Overrides) -> Self {
        serde_json::from_str(text(own, Self::NAME)?).ok()
    }

    fn store(&self, own: &mut Overrides) {
        let json = self.as_ref().map(|node| serde_json::to_string(node).expect("a record is plain data"));
        store_text(own, Self::NAME, json.unwrap_or_default());
    }
}

impl Record for Vec<MovedNamespace> {
    const NAME: &str = Parameters::MOVED_NAMESPACES;

    fn read(own: &Overrides) -> Self {
        let parse = |entry: &str| {
            let (from, to) = entry.split_once(':')?;
            let moved = MovedNamespace { from: from.parse().ok()?, to: to.parse().ok()? };
            (moved.from.tag().is_some() == moved.spreads()).then_some(moved)
        };
        text(own, Self::NAME).unwrap_or_default().split(',').filter_map(parse).collect()
    }

    fn store(&self, own: &mut Overrides) {
        store_text(
            own,
            Self::NAME,
            join(self.iter().map(|moved| format!("{}:{}", moved.from, moved.to)), ","),
        );
    }
}

impl Record for FittedNames {
    const NAME: &str = "fitted_parameters";

    fn read(own: &Overrides) -> Self {
        let names = text(own, Self::NAME).filter(|names| *names != "none");
        FittedNames(names.into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect())
    }

    fn store(&self, own: &mut Overrides) {
        store_text(own, Self::NAME, self.0.join(","));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the text is read as a record that is not empty, and is written again unchanged.
    fn check<R: Record + Default + PartialEq + std::fmt::Debug>(name: &str, text: &str) {
        let stored: Overrides = [(name.to_owned(), Setting::Text(text.to_owned()))].into();
        let (record, mut own) = (R::read(&stored), Overrides::new());
        assert_ne!(record, R::read(&own));
        record.store(&mut own);
        assert_eq!(own, stored);
        R::default().store(&mut own);
        assert!(own.is_empty());
    }

    #[test]
    fn each_record_keeps_its_text() {
        check::<Vec<MovedNamespace>>("moved_namespaces", "{a}:a,b:{b}");
        check::<FittedNames>("fitted_parameters", "connections_max,memory_bytes");
        let node = concat!(
            r#"{"cluster":"c0","id":3,"uuid":"33333333-3333-4333-8333-333333333331","settings":{"to":"/b","#,
            r#""encrypt_to":[],"every_s":60,"keep_daily":7,"keep_weekly":5,"is_continuous":true,"#,
            r#""test_every_s":null},"revision":1}"#
        );
        check::<Option<BackupNode>>("backup_node", node);
    }
}
