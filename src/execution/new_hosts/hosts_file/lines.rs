//! Reads lines such as `admin@db1 zone=a`, which may be the items of a YAML list.

use super::catalogue::Catalogue;
use super::settings::Variable;

pub(crate) fn read(text: &str) -> Result<Catalogue, String> {
    let mut catalogue = Catalogue::default();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if !line.starts_with(';') && line != "---" {
            let (line, place) = (line.strip_prefix("- ").unwrap_or(line), format!("line {number}"));
            read_hosts(&mut catalogue, line, &place).map_err(|cause| format!("{place}: {cause}"))?;
        }
    }
    Ok(catalogue)
}

fn read_hosts(catalogue: &mut Catalogue, line: &str, place: &str) -> Result<(), String> {
    let words = words(line)?;
    let names = Vec::from_iter(words.iter().map(String::as_str).filter(|word| !word.contains('=')));
    let settings = words.iter().filter_map(|word| word.split_once('='));
    let variables = Vec::from_iter(settings.map(|(name, value)| Variable::new(name, value, place)));
    if let (Some(variable), []) = (variables.first(), &names[..]) {
        return Err(format!("the setting {} belongs to no host", variable.name));
    }
    if let [first, second, ..] = names[..] {
        let after_first = words.iter().skip_while(|word| word.contains('='));
        let is_interleaved = after_first.take_while(|word| !word.contains('=')).count() < names.len();
        let is_repeated = names.iter().any(|name| catalogue.has_host(name));
        let other = names.iter().find(|name| shape(name) != shape(first));
        if is_interleaved || is_repeated || other.is_some() {
            return Err(format!(
                "cannot tell whether {} is a host or belongs to {first}",
                other.unwrap_or(&second)
            ));
        }
    }
    if let Some(variable) = variables.iter().find(|variable| !variable.is_known()) {
        let known = "user, ssh_port, ssh_key, ssh_address, address, zone or data_dir";
        return Err(format!("'{}' is not a setting; use {known}", variable.name));
    }
    names.iter().try_for_each(|name| catalogue.add(name, &variables, place))
}

/// Classifies a word, because the hosts on one line look alike, and the columns of a table do not.
fn shape(word: &str) -> [bool; 3] {
    let host = word.rsplit('@').next().unwrap_or(word);
    [
        host.bytes().all(|byte| byte.is_ascii_digit()),
        host.contains("::") || !host.contains(char::is_alphabetic),
        host.chars().all(|c| c.is_alphabetic() || "-_".contains(c)),
    ]
}

/// Splits a line at spaces, commas and semicolons outside quotes, and drops its comment.
fn words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for c in line.chars() {
        let word = words.last_mut().expect("the list is never empty");
        match c {
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.push(c),
            '"' | '\'' => quote = Some(c),
            '#' => break,
            _ if c.is_whitespace() || ",;".contains(c) => words.push(String::new()),
            _ => word.push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    if quote.is_some() { Err("a quote is not closed".into()) } else { Ok(words) }
}
