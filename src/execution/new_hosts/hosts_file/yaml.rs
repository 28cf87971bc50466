//! Reads an Ansible inventory in YAML or JSON, or a YAML list of hosts.

use std::collections::BTreeMap;

use serde_yaml::Value;

use super::catalogue::Catalogue;
use super::settings::{Dialect, Variable};

pub fn is_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(|line| line.split('#').next().unwrap_or(line).trim());
    lines.find(|line| !line.is_empty()).is_some_and(|first| {
        let is_key = first.split(' ').next().is_some_and(|word| word.ends_with(':') && !word.ends_with("::"));
        is_key || ["---", "- ", "{"].iter().any(|start| first.starts_with(start))
    })
}

/// The first line of each word of the text. The parser does not say where a value is.
struct Places<'t>(BTreeMap<&'t str, usize>);

impl<'t> Places<'t> {
    fn new(text: &'t str) -> Places<'t> {
        let mut first = BTreeMap::new();
        for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.trim_start().starts_with('#')) {
            for word in line.split(|c: char| c.is_whitespace() || "\"'{},".contains(c)) {
                first.entry(word.trim_end_matches(':')).or_insert(number);
            }
        }
        Places(first)
    }

    fn of(&self, word: &str) -> String {
        self.0.get(word).map_or_else(|| word.to_owned(), |number| format!("line {number}"))
    }
}

/// Parses a document, unless that would take far more time or memory than its size suggests.
pub fn parse(text: &str) -> Result<Value, String> {
    match dkc_inventory::yaml_limits::violation(text) {
        Some(((line, _), limit)) => Err(format!("line {line}: {limit}")),
        None => serde_yaml::from_str(text).map_err(|error| error.to_string()),
    }
}

pub fn read(text: &str) -> Result<Catalogue, String> {
    let mut document = parse(text)?;
    document.apply_merge().map_err(|error| error.to_string())?;
    let places = Places::new(text);
    let mut catalogue = Catalogue::new(if document.is_sequence() { Dialect::Own } else { Dialect::Ansible });
    if document.is_sequence() {
        add_hosts(&mut catalogue, None, &document, &places)?;
    } else {
        for (name, group) in entries(&document) {
            add_group(&mut catalogue, &name, group, &places)?;
        }
    }
    Ok(catalogue)
}

/// The parser limits the depth of a document, and with it this recursion.
fn add_group(
    catalogue: &mut Catalogue,
    name: &str,
    group: &Value,
    places: &Places<'_>,
) -> Result<(), String> {
    let misplaced =
        |word: &str| format!("{}: the group {name} can have hosts, vars and children", places.of(word));
    if !group.is_mapping() && !group.is_null() {
        return Err(misplaced(name));
    }
    for (key, value) in entries(group) {
        match key.as_str() {
            "hosts" => add_hosts(catalogue, Some(name), value, places)?,
            "vars" => catalogue.group(name)?.variables.extend(variables(value, &places.of(name))),
            "children" => {
                for (child, below) in entries(value) {
                    catalogue.group(name)?.children.insert(child.clone());
                    add_group(catalogue, &child, below, places)?;
                }
            }
            _ => return Err(misplaced(&key)),
        }
    }
    Ok(())
}

fn add_hosts(
    catalogue: &mut Catalogue,
    group: Option<&str>,
    hosts: &Value,
    places: &Places<'_>,
) -> Result<(), String> {
    if hosts.as_sequence().is_some_and(|all| all.iter().any(|host| scalar(host).is_none())) {
        return Err(format!("{}: a list can only have the names of hosts", places.of("-")));
    }
    entries(hosts).into_iter().try_for_each(|(word, own)| {
        let place = places.of(&word);
        let variables = variables(own, &place);
        catalogue.add(&word, group, &variables, &place).map_err(|cause| format!("{place}: {cause}"))
    })
}

/// Returns the entries of a mapping. The items of a list and a lone name count as keys without values.
fn entries(value: &Value) -> Vec<(String, &Value)> {
    static NONE: Value = Value::Null;
    match value {
        Value::Mapping(all) => all.iter().filter_map(|(key, value)| Some((scalar(key)?, value))).collect(),
        Value::Sequence(all) => all.iter().filter_map(|name| Some((scalar(name)?, &NONE))).collect(),
        name => Vec::from_iter(scalar(name).map(|name| (name, &NONE))),
    }
}

/// Returns the variables that dkc uses.
pub fn variables(value: &Value, place: &str) -> Vec<Variable> {
    let all = entries(value).into_iter();
    let all = all.filter_map(|(name, value)| Some(Variable::new(&name, &scalar(value)?, place)));
    all.filter(Variable::is_relevant).collect()
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
