//! Parses `~/.aws/config` and `~/.aws/credentials`: sections of `name = value` lines. A setting without a
//! value starts a group of indented settings, which are stored as `group.name`.

use std::collections::BTreeMap;

pub(crate) type Section = BTreeMap<String, String>;

#[derive(Default)]
pub(crate) struct AwsFile {
    /// The sections by title. Titles are stored without quotes and repeated spaces, for example `profile
    /// team`.
    sections: BTreeMap<String, Section>,
    /// The number of the first line that could not be parsed. Its text may be a secret, so it is not kept.
    pub invalid_line: Option<usize>,
}

impl AwsFile {
    pub(crate) fn parse(text: &str) -> AwsFile {
        let mut file = AwsFile::default();
        let mut title = None;
        // The name and the indentation of the open group.
        let mut group: Option<(String, usize)> = None;
        for (index, raw_line) in text.lines().enumerate() {
            let line = raw_line.trim();
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            if let Some((inner, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                let name = normalized_title(inner);
                file.sections.entry(name.clone()).or_default();
                (title, group) = (Some(name), None);
                continue;
            }
            let section = title.as_ref().and_then(|title| file.sections.get_mut(title));
            let setting = line.split_once(['=', ':']).filter(|(name, _)| !name.trim().contains([' ', '\t']));
            let (Some(section), Some((name, value))) = (section, setting) else {
                file.invalid_line.get_or_insert(index + 1);
                continue;
            };
            let (name, indent) =
                (name.trim().to_ascii_lowercase(), raw_line.len() - raw_line.trim_start().len());
            // A command line may contain the characters that start a comment.
            let value = if name == "credential_process" { value } else { without_comment(value) }.trim();
            group = group.filter(|(_, group_indent)| indent > *group_indent);
            let name = match &group {
                Some((group, _)) => format!("{group}.{name}"),
                None if value.is_empty() => {
                    group = Some((name, indent));
                    continue;
                }
                None => name,
            };
            if !value.is_empty() {
                section.entry(name).or_insert_with(|| value.to_owned());
            }
        }
        file
    }

    pub(crate) fn section(&self, title: &str) -> Option<&Section> {
        self.sections.get(&normalized_title(title))
    }
}

fn normalized_title(title: &str) -> String {
    title.replace(['"', '\''], "").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A comment after a value starts with white space and `#` or `;`.
fn without_comment(value: &str) -> &str {
    let start = value.match_indices(['#', ';']).find(|(at, _)| value[..*at].ends_with([' ', '\t']));
    start.map_or(value, |(at, _)| &value[..at])
}
