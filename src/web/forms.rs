//! Builds the page's forms from the declarations of the commands, and converts a submitted form to a command
//! line. `page/forms.json` gives the most common ones a title, translated labels and a first set of fields.
//!
//! *Invariant:* the text of a field always becomes a value, never an option or another command.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use dkc_base::text::join;
use serde::{Deserialize, Serialize};

use crate::words::arguments::{GLOBAL_OPTIONS_HEADING, Secret};
use crate::words::syntax::{Mark, Slots, Syntax, commands_below, slots};

const COMMON_FORMS: &str = include_str!("page/forms.json");
/// The options that make a command run until it is interrupted, or that the page cannot use.
const UNUSED_OPTIONS: [&str; 3] = ["help", "follow", "watch"];
/// The options with which a command prints a new password.
const PASSWORD_OPTIONS: [&str; 2] = ["--password", "--tls"];
/// The options without which `register app` may print one anyway.
const NO_USUAL_PASSWORD: [&str; 2] = ["--no-password", "--memcached"];

#[derive(Serialize, Deserialize)]
pub(crate) struct Form {
    group: String,
    title: String,
    command: String,
    fields: Vec<Field>,
    /// Set if the command prints a secret. The browser saves the output under this file name.
    file: Option<String>,
    /// Whether the form has nothing but what the command declares.
    #[serde(default)]
    is_declared: bool,
    /// The options that take several values, and would take a positional argument too.
    #[serde(skip)]
    greedy_options: Vec<String>,
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Field {
    /// The command-line option that the field sets. Empty for positional arguments.
    option: String,
    label: String,
    kind: Kind,
    required: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    example: Option<String>,
    /// The source of the field's choices (see `page/fields.js`).
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    choices: Option<Vec<String>>,
    /// Whether the field is hidden until the operator asks for more options.
    is_further: bool,
}

#[derive(Serialize, Deserialize, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    #[default]
    Text,
    /// Several values, separated by spaces, commas or semicolons.
    List,
    /// One value per line, for values that may contain commas.
    Lines,
    Flag,
}

#[derive(Serialize)]
pub(crate) struct Forms(Vec<Form>);

impl Forms {
    /// `root` must be built. `task_of` returns the heading for a verb, or `None` if it belongs to the shell.
    pub(crate) fn new(root: &'static Command, task_of: impl Fn(&str) -> Option<&'static str>) -> Forms {
        let mut forms: Vec<Form> = serde_json::from_str(COMMON_FORMS).expect("a test reads them");
        let all = commands_below(root);
        let is_left_out = |command: &Command| {
            command.is_hide_set()
                || Syntax::of(command).marks.contains(&Mark::NotOnPage)
                || command.get_positionals().any(Arg::is_last_set)
        };
        for (name, command) in all.iter().filter(|(_, command)| !command.is_subcommand_required_set()) {
            let is_above = |other: &str| format!("{name} ").starts_with(&format!("{other} "));
            let task = name.split(' ').next().and_then(&task_of);
            let Some(task) =
                task.filter(|_| !all.iter().any(|(other, it)| is_above(other) && is_left_out(it)))
            else {
                continue;
            };
            match forms.iter_mut().find(|form| form.command == *name) {
                Some(common) => {
                    let mut further = declared_fields(command);
                    further.retain(|new| common.fields.iter().all(|field| field.option != new.option));
                    common.fields.extend(further.into_iter().map(|it| Field {
                        is_further: true,
                        required: false,
                        ..it
                    }));
                }
                None => forms.push(Form {
                    group: task.into(),
                    title: command.get_about().map(ToString::to_string).unwrap_or_default(),
                    command: name.clone(),
                    fields: declared_fields(command),
                    file: None,
                    is_declared: true,
                    greedy_options: Vec::new(),
                }),
            }
            let is_greedy = |arg: &&Arg| arg.get_num_args().is_some_and(|count| count.max_values() > 1);
            let greedy = command.get_arguments().filter(is_greedy).filter_map(Arg::get_long);
            if let Some(form) = forms.iter_mut().find(|form| form.command == *name) {
                form.greedy_options = greedy.map(|long| format!("--{long}")).collect();
            }
        }
        Forms(forms)
    }

    pub(crate) fn for_command(&self, command: &str) -> Option<&Form> {
        self.0.iter().find(|form| form.command == command)
    }
}

/// A secret gets no field, because the page keeps the values in the browser's history.
fn declared_fields(command: &'static Command) -> Vec<Field> {
    let Slots { cluster, server, slave, .. } = Slots::for_command(command);
    let is_new_cluster = |arg: &Arg| arg.get::<crate::words::complete::Lookup>().is_none();
    let field = |arg: &Arg| {
        let values =
            Vec::from_iter(arg.get_possible_values().iter().map(|value| value.get_name().to_owned()));
        let from = match slots::value_name(arg) {
            _ if Some(arg) == cluster && !is_new_cluster(arg) => Some("clusters"),
            _ if Some(arg) == server && cluster.is_some_and(|it| it.get_long() == Some("name")) => {
                Some("servers")
            }
            _ if Some(arg) == slave => Some("slaves"),
            "APP" => Some("applications"),
            _ => slots::takes_hosts(arg).then_some("hosts"),
        };
        let kind = match (slots::takes_value(arg), slots::is_repeatable(arg)) {
            (false, _) => Kind::Flag,
            (true, true) if from.is_some() => Kind::List,
            (true, true) => Kind::Lines,
            (true, false) => Kind::Text,
        };
        Field {
            option: arg.get_long().map(|long| format!("--{long}")).unwrap_or_default(),
            label: arg.get_help().map_or_else(|| slots::value_name(arg).to_owned(), ToString::to_string),
            required: arg.is_required_set(),
            example: (kind != Kind::Flag).then(|| slots::value_name(arg).to_owned()),
            from: from.map(str::to_owned),
            choices: Some(values).filter(|values| kind == Kind::Text && !values.is_empty()),
            kind,
            is_further: false,
        }
    };
    let is_offered = |arg: &&Arg| {
        !arg.is_hide_set()
            && arg.get_help_heading() != Some(GLOBAL_OPTIONS_HEADING)
            && !matches!(Secret::of(arg), Some(Secret::Always))
            && arg.get_long().is_none_or(|long| !UNUSED_OPTIONS.contains(&long))
    };
    let (mut bare, options): (Vec<Field>, Vec<Field>) =
        command.get_arguments().filter(is_offered).map(field).partition(|field| field.option.is_empty());
    if bare.len() > 1 {
        let (label, example) = (
            join(bare.iter().map(|it| &it.label), ". Then: "),
            join(bare.iter().flat_map(|it| &it.example), " "),
        );
        bare = vec![Field {
            label,
            example: Some(example),
            kind: Kind::List,
            required: bare[0].required,
            ..Field::default()
        }];
    }
    bare.into_iter().chain(options).collect()
}

impl Form {
    /// Returns the name of the file for the output of these words, if it is a secret.
    pub(crate) fn secret_file(&self, words: &[String]) -> Option<String> {
        let has = |option: &&str| words.iter().any(|word| word == option);
        let has_usual = self.command == "register app" && !NO_USUAL_PASSWORD.iter().any(has);
        let has_password = has_usual || PASSWORD_OPTIONS.iter().any(has);
        self.file.clone().or(has_password.then(|| "password.txt".into()))
    }

    /// Returns the words of the command. `typed` maps each field's option to the text that was entered.
    pub(crate) fn to_words(&self, typed: &BTreeMap<String, String>) -> Vec<String> {
        let (mut words, mut rest): (Vec<String>, Vec<&str>) =
            (self.command.split(' ').map(Into::into).collect(), Vec::new());
        for Field { option, kind, .. } in &self.fields {
            let is_between = |letter: char| match kind {
                Kind::List => letter.is_whitespace() || ",;、".contains(letter),
                Kind::Lines => letter == '\n',
                Kind::Text | Kind::Flag => false,
            };
            let values = typed.get(option).into_iter().flat_map(|text| text.split(is_between));
            for value in values
                .map(|value| value.trim_start_matches('\u{feff}').trim())
                .filter(|value| !value.is_empty())
            {
                match kind {
                    Kind::Flag => words.push(option.clone()),
                    _ if option.is_empty() => rest.push(value),
                    _ if value.starts_with('-') => words.push(format!("{option}={value}")),
                    _ => words.extend([option.clone(), value.into()]),
                }
            }
        }
        let is_open = words.iter().nth_back(1).is_some_and(|option| self.greedy_options.contains(option));
        let needs_end = rest.iter().any(|value| is_open || value.starts_with('-'));
        words.extend(needs_end.then(|| "--".into()));
        words.extend(rest.into_iter().map(Into::into));
        words
    }
}
