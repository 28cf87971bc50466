//! Renders a command's result as a table, YAML documents, JSON or JSON lines. The documents hold the complete
//! result, and the table is a summary for people.

use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width};
use dkc_base::text::for_terminal;
use dkc_inventory::document::Document;
use dkc_inventory::show::ShowOutput;
use serde::Serialize;

/// Total padding of a column, left and right together.
const PADDING: u16 = 2;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Columns for people
    Table,
    /// YAML documents, as in `show`
    Yaml,
    /// One JSON array
    Json,
    /// One JSON object per line
    Jsonl,
}

/// A command's result. Each entry is stored both as a table row and as a document.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<String>>,
    pub documents: Vec<Document>,
}

impl Listing {
    pub fn new(columns: &[&str]) -> Listing {
        Listing { columns: columns.iter().map(|c| c.to_string()).collect(), ..Listing::default() }
    }

    /// Adds an entry: its row and its document.
    pub fn push(&mut self, row: Vec<String>, document: impl Serialize) {
        // Serialisation fails only for shapes that our types do not have, such as maps used as map keys.
        self.documents.push(serde_yaml::to_value(document).unwrap_or_default().into());
        self.rows.push(row);
    }

    /// Lists documents whose fields fill the columns, as [`Listing::add`] describes.
    pub(crate) fn of(columns: &[&str], documents: impl IntoIterator<Item = impl Serialize>) -> Listing {
        let mut listing = Listing::new(columns);
        documents.into_iter().for_each(|document| listing.add(document, &[]));
        listing
    }

    /// Adds a document and derives its row. A column shows its text in `cells`, or else the document's text
    /// or number of the same name. The column `days left` matches the field `days_left`.
    pub(crate) fn add(&mut self, document: impl Serialize, cells: &[(&str, &str)]) {
        let fields = serde_yaml::to_value(document).unwrap_or_default();
        let cell = |column: &String| {
            let given = cells.iter().find(|(name, _)| name == column);
            match (given, fields.get(column.replace(' ', "_"))) {
                (Some((_, text)), _) => (*text).to_owned(),
                (None, Some(serde_yaml::Value::String(text))) => text.clone(),
                (None, Some(serde_yaml::Value::Number(number))) => number.to_string(),
                (None, _) => String::new(),
            }
        };
        self.rows.push(self.columns.iter().map(cell).collect());
        self.documents.push(fields.into());
    }

    /// Hides these columns from the table by emptying their cells.
    pub fn clear(&mut self, columns: &[&str]) {
        for (cell, column) in self.rows.iter_mut().flat_map(|row| row.iter_mut().zip(&self.columns)) {
            if columns.contains(&column.as_str()) {
                cell.clear();
            }
        }
    }

    /// Returns the text to print. It ends in a line break unless it is empty.
    pub fn render(&self, format: Format, is_terminal: bool) -> String {
        match format {
            Format::Table => self.render_table(is_terminal),
            Format::Yaml => self.documents.iter().map(Document::shown).collect(),
            Format::Json => json(&self.documents, true),
            Format::Jsonl => self.documents.iter().map(|document| json(document, false)).collect(),
        }
    }

    /// Omits columns that are empty in all rows.
    fn render_table(&self, is_terminal: bool) -> String {
        if self.rows.is_empty() {
            return String::new();
        }
        let is_filled =
            |column: usize| self.rows.iter().any(|r| r.get(column).is_some_and(|c| !c.is_empty()));
        let kept: Vec<usize> = (0..self.columns.len()).filter(|column| is_filled(*column)).collect();
        let mut table = Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        if is_terminal {
            table.set_content_arrangement(ContentArrangement::Dynamic);
        } else {
            table.force_no_tty().set_content_arrangement(ContentArrangement::Disabled);
        }
        table.set_header(kept.iter().map(|column| self.columns[*column].to_uppercase()));
        // Escaping widens a cell, so it precedes the layout.
        let shown =
            |cell: &String| if is_terminal { for_terminal(cell).replace('\t', "\\t") } else { cell.clone() };
        for row in &self.rows {
            table.add_row(kept.iter().map(|column| row.get(*column).map(shown).unwrap_or_default()));
        }
        let words = |column: usize| {
            let cells =
                self.rows.iter().filter_map(move |row| row.get(column)).chain(&self.columns[column..=column]);
            cells.flat_map(|cell| cell.split_whitespace()).map(|word| word.chars().count())
        };
        let longest = kept.iter().map(|column| words(*column).max().unwrap_or(0) + usize::from(PADDING));
        let longest = longest.map(|width| u16::try_from(width).unwrap_or(u16::MAX));
        keep_words_whole(&mut table, &longest.collect::<Vec<_>>());
        let lines = table.lines();
        lines
            .map(|line| format!("{}\n", line.trim_end().strip_prefix(' ').unwrap_or(line.trim_end())))
            .collect()
    }
}

/// Makes cells wrap only between words, so that an address can be read and copied. If even the longest words
/// do not fit, each row becomes one long line, which the terminal wraps.
fn keep_words_whole(table: &mut Table, longest_words: &[u16]) {
    if table.width().is_none_or(|width| longest_words.iter().copied().fold(0, u16::saturating_add) > width) {
        table.set_content_arrangement(ContentArrangement::Disabled);
        return;
    }
    for (column, width) in table.column_iter_mut().zip(longest_words) {
        column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(*width)));
    }
}

/// Converts the result of `show`.
impl From<ShowOutput> for Listing {
    fn from(shown: ShowOutput) -> Listing {
        let columns = shown.header.iter().map(|name| name.to_string()).collect();
        Listing { columns, rows: shown.rows, documents: shown.documents }
    }
}

fn json(value: &impl Serialize, is_pretty: bool) -> String {
    let text = if is_pretty { serde_json::to_string_pretty(value) } else { serde_json::to_string(value) };
    format!("{}\n", text.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Row {
        name: &'static str,
        user: &'static str,
    }

    #[test]
    fn row_is_derived_from_fields_and_given_cells() {
        let document = serde_json::json!({ "host": "007", "days_left": -3, "zone": null, "size": 1024 });
        let mut listing = Listing::of(&["host", "days left", "zone", "absent", "size"], [&document]);
        listing.add(&document, &[("size", "1 KiB")]);
        assert_eq!(listing.rows, [["007", "-3", "", "", "1024"], ["007", "-3", "", "", "1 KiB"]]);
        let mut pushed = Listing::default();
        pushed.push(Vec::new(), &document);
        assert_eq!(listing.render(Format::Jsonl, false), pushed.render(Format::Jsonl, false).repeat(2));
    }

    fn check(format: Format, want: &str) {
        let mut listing = Listing::new(&["host", "zone", "user"]);
        let rows = [Row { name: "10.0.0.1", user: "dkc" }, Row { name: "no", user: "admin" }];
        for row in rows {
            listing.push(vec![row.name.into(), String::new(), row.user.into()], row);
        }
        assert_eq!(listing.render(format, false), want);
    }

    #[test]
    fn a_listing_renders_in_each_output_format() {
        check(Format::Table, "HOST      USER\n10.0.0.1  dkc\nno        admin\n");
        check(Format::Yaml, "---\nname: 10.0.0.1\nuser: dkc\n---\nname: \"no\"\nuser: admin\n");
        check(
            Format::Jsonl,
            "{\"name\":\"10.0.0.1\",\"user\":\"dkc\"}\n{\"name\":\"no\",\"user\":\"admin\"}\n",
        );
    }

    #[test]
    fn control_characters_and_long_values_do_not_break_a_table() {
        let mut listing = Listing::new(&["key", "value"]);
        listing.push(vec!["a\x07\t".into(), "1".into()], ());
        assert_eq!(listing.render(Format::Table, true), "KEY       VALUE\na\\u{7}\\t  1\n");
        assert!(listing.render(Format::Table, false).contains("a\x07\t"));
        listing.push(vec!["b".into(), "x".repeat(65_535)], ());
        assert_eq!(listing.render(Format::Table, false).matches('x').count(), 65_535);
    }

    #[test]
    fn a_narrow_terminal_breaks_between_words() {
        let drawn = |width: u16| {
            let mut table = Table::new();
            table.load_style(comfy_table::presets::NOTHING);
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
            table.add_row(["10.130.240.250:28910", "every tablet has 3 of 3 replicas; tolerates 1 failure"]);
            keep_words_whole(&mut table, &[22, 11]);
            table.to_string()
        };
        for width in [30, 33, 40, 60] {
            assert!(drawn(width).contains("10.130.240.250:28910"), "{width}:\n{}", drawn(width));
        }
        assert!(drawn(33).lines().count() > 1);
        assert_eq!(drawn(30).lines().count(), 1, "there is no room");
    }

    #[test]
    fn an_empty_listing_is_an_empty_array_in_json_and_no_output_in_other_formats() {
        let empty = Listing::new(&["host"]);
        let faces = [Format::Table, Format::Yaml, Format::Json, Format::Jsonl];
        assert_eq!(faces.map(|format| empty.render(format, false)), ["", "", "[]\n", ""]);
    }
}
