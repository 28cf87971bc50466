//! Reads a table with a header, as a spreadsheet or a cloud's console exports it. Columns that say nothing
//! about a login are ignored.

use super::catalogue::Catalogue;
use super::settings::Variable;
use crate::words::spellings::has;

/// The headings of each column that dkc uses, in lower case and without punctuation. The first of these
/// columns that a table has holds the names of its hosts.
const NAMING_COLUMNS: &[(&str, &str)] = &[
    ("host", "host hosts hostname fqdn inventoryhostname"),
    ("name", "name server servername node machine"),
    (
        "ssh_address",
        "sshaddress ansiblehost ip ipaddress ipv4 ipv4address publicip publicipaddress publicipv4 \
         publicipv4address externalip",
    ),
    ("address", "address privateip privateipaddress privateipv4 privateipv4address internalip"),
];
const OTHER_COLUMNS: &[(&str, &str)] = &[
    ("user", "user username login sshuser ansibleuser"),
    ("ssh_port", "port sshport ansibleport"),
    ("ssh_key", "sshkey ansiblesshprivatekeyfile"),
    ("zone", "zone availabilityzone az rack"),
    ("data_dir", "datadir datadirectory"),
];
/// Headings that are also plausible hosts. They count only beside another known heading.
const HOST_LIKE: &str = "server node machine";

/// Returns `None` if the text does not begin with a header.
pub(crate) fn read(text: &str) -> Option<Result<Catalogue, String>> {
    // Excel may name the separator in a line of its own.
    let is_skipped = |line: &str| {
        let line = line.trim_matches(|c: char| c.is_whitespace() || ",;".contains(c));
        line.is_empty() || line.starts_with('#') || line.eq_ignore_ascii_case("sep=")
    };
    // A spreadsheet fills the row of a title with empty cells.
    let is_title = |line: &str| {
        let cell = line.trim_end().trim_end_matches([',', ';']);
        let is_heading = NAMING_COLUMNS.iter().any(|(_, known)| has(known, &plain(cell)));
        cell.len() < line.trim_end().len() && !cell.contains([',', ';', '=']) && !is_heading
    };
    let skipped = text.split_inclusive('\n').take_while(|line| is_skipped(line) || is_title(line));
    let (before, start) = skipped.fold((0, 0), |(lines, bytes), line| (lines + 1, bytes + line.len()));
    let first = text[start..].lines().next().filter(|line| !line.contains('=') && !line.starts_with(';'))?;
    let separator =
        ['\t', ';', ',', ' '].into_iter().max_by_key(|c| (*c != ' ' && first.contains(*c), *c == ' '))?;
    let header = rows(first, separator, 0).ok()?.pop()?.1;
    let column = |heading: &String| {
        NAMING_COLUMNS
            .iter()
            .chain(OTHER_COLUMNS)
            .find(|(_, known)| has(known, &plain(heading)))
            .map(|it| it.0)
    };
    let columns = Vec::from_iter(header.iter().map(column));
    let of_names =
        NAMING_COLUMNS.iter().find_map(|(name, _)| columns.iter().position(|it| *it == Some(name)))?;
    if columns.iter().flatten().count() == 1 && has(HOST_LIKE, &plain(&header[of_names])) {
        return None;
    }
    let mut seen = std::collections::BTreeSet::new();
    if let Some(twice) = columns.iter().flatten().find(|name| !seen.insert(**name)) {
        return Some(Err(format!("line {}: two columns could be the {twice}", before + 1)));
    }
    for (heading, _) in header.iter().zip(&columns).filter(|(_, column)| column.is_none()) {
        let words = heading.to_lowercase();
        let mut meant = words.split(|c: char| !c.is_alphanumeric()).filter_map(|word| column(&word.into()));
        if let Some(name) = meant.find(|name| ["user", "ssh_port"].contains(name) && !seen.contains(name)) {
            let line = before + 1;
            return Some(Err(format!(
                "line {line}: the column '{heading}' may be the {name}; call it {name}, or remove it"
            )));
        }
    }
    if separator == ' '
        && let Some(at) = text[start..].lines().position(|line| !is_skipped(line) && has_gap(first, line))
    {
        return Some(Err(format!(
            "line {}: a cell is empty, so the columns are unclear; write - in it",
            before + at + 1
        )));
    }
    Some(rows(&text[start..], separator, before).and_then(|rows| catalogue(&rows[1..], &columns, of_names)))
}

fn plain(heading: &str) -> String {
    heading.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

/// Returns whether a row of a table with spaces lacks a cell that may not be its last one.
fn has_gap(header: &str, row: &str) -> bool {
    let starts = |line: &str| {
        let pairs = std::iter::once(' ').chain(line.chars()).zip(line.chars()).enumerate();
        Vec::from_iter(pairs.filter(|(_, (before, own))| *before == ' ' && *own != ' ').map(|(at, _)| at))
    };
    let (headings, cells) = (starts(header), starts(row));
    cells.len() < headings.len() && !headings.starts_with(&cells)
}

fn catalogue(rows: &[Row], columns: &[Option<&str>], of_names: usize) -> Result<Catalogue, String> {
    let mut catalogue = Catalogue::default();
    // Consoles show a dash for a missing value.
    let is_empty = |cell: &String| ["", "-", "–"].contains(&cell.as_str());
    for (number, cells) in rows.iter().filter(|(_, it)| !it.iter().all(is_empty) && !it[0].starts_with('#')) {
        let place = format!("line {number}");
        if cells.iter().skip(columns.len()).any(|cell| !is_empty(cell)) {
            return Err(format!("{place}: the row has more cells than the header"));
        }
        let name = cells.get(of_names).filter(|cell| !is_empty(cell));
        let name = name.ok_or_else(|| format!("{place}: the row names no host"))?;
        let filled =
            columns.iter().zip(cells).enumerate().filter(|(at, it)| *at != of_names && !is_empty(it.1));
        let variables =
            filled.filter_map(|(_, (column, cell))| Some(Variable::new((*column)?, cell, &place)));
        catalogue.add(name, &Vec::from_iter(variables), &place).map_err(|it| format!("{place}: {it}"))?;
    }
    Ok(catalogue)
}

/// The number of the line on which a row begins, and its cells.
type Row = (usize, Vec<String>);

/// Splits the text as RFC 4180 says. Spaces as separators may be repeated. `before` lines precede the text.
fn rows(text: &str, separator: char, before: usize) -> Result<Vec<Row>, String> {
    // An open quote takes in the rest of the text, and with it this row.
    const LAST_ROW: &str = "\0";
    let text = format!("{text}\n{LAST_ROW}");
    let mut format = csv::ReaderBuilder::new();
    format.delimiter(separator as u8).has_headers(false).flexible(true).trim(csv::Trim::All);
    let mut rows = Vec::new();
    for record in format.from_reader(text.as_bytes()).into_records() {
        let record = record.map_err(|error| error.to_string())?;
        let (line, start) = record.position().map_or((1, 0), |it| (it.line() as usize, it.byte() as usize));
        let number = before + line + text[start..].bytes().take_while(|byte| *byte == b'\n').count();
        let cells = record.iter().filter(|cell| separator != ' ' || !cell.is_empty());
        // A quote after a space has no effect for the reader.
        if let Some(cell) = cells.clone().find(|cell| cell.starts_with('"') && !cell.ends_with('"')) {
            return Err(format!("line {number}: remove the space before {cell}"));
        }
        rows.push((number, Vec::from_iter(cells.map(|cell| cell.trim_matches('"').to_owned()))));
    }
    match rows.pop() {
        Some((number, cells)) if cells != [LAST_ROW] => Err(format!("line {number}: a quote is not closed")),
        _ => Ok(rows),
    }
}
