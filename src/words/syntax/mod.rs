//! Lets a command declare how it may be typed besides its full form. `grammar` reads lines with these
//! declarations, and `help` searches them. A declaration stands beside the command's arguments:
//!
//! ```text
//! #[command(add = Syntax::new().verbs("swap").main("address", Shape::Any).search("dead broken"))]
//! ```
//!
//! The arguments themselves say which targets the command takes (see [`Slots`]) and which values are secret.
//! A text with several words lists alternatives.
//!
//! *Invariant:* a command is no more destructive than its synonyms suggest. For example, `remove cluster`
//! only unregisters the cluster.

mod context;
pub(crate) mod flag;
pub(crate) mod idiom;
mod outline;
pub(crate) mod slots;

use std::sync::LazyLock;

use clap::Command;

pub(crate) use self::context::Context;
use self::idiom::Idiom;
pub(crate) use self::outline::Outline;
pub(crate) use self::slots::{Positional, Slots};
use crate::errors::CommandError;
use crate::words::target::Kind;

pub(crate) type Words = Vec<String>;

/// Reads the forms that only one command has, and returns the commands that the line stands for.
pub(crate) type Prepare = fn(Outline, &Context) -> Result<Vec<Outline>, CommandError>;
/// Decides between a command and the Redis command of the same name. It receives the name and the arguments.
/// It may look at their number, the first one and keywords, but never at a value.
pub(crate) type Arbiter = fn(&str, &[String], &Context) -> Owner;

/// A command's synonyms, short forms and search words. The builder methods document the fields.
#[derive(Debug, Clone, Default)]
pub(crate) struct Syntax {
    pub forms: Vec<Form>,
    pub idioms: Vec<Idiom>,
    pub topics: Vec<Topic>,
    pub nouns: &'static str,
    pub synonyms: &'static str,
    pub told_by: &'static str,
    pub search: &'static str,
    pub cannot: Vec<(&'static str, &'static str)>,
    pub default: Option<&'static str>,
    pub implies: Option<fn(&Clues, &Context) -> Implied>,
    pub main: Vec<(&'static str, Shape)>,
    pub own_options: &'static str,
    pub implied_options: &'static str,
    pub redirects: Vec<(&'static str, &'static str)>,
    pub instead: Vec<(&'static [Kind], &'static str)>,
    pub listing: Option<(&'static str, &'static str)>,
    pub prepare: Option<Prepare>,
    pub misplaced: Option<fn(&Outline, &Context) -> bool>,
    pub shares: Option<(&'static str, Arbiter)>,
    pub marks: Vec<Mark>,
}

/// Another way to begin the command's line.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Form {
    pub verbs: &'static str,
    /// The noun that follows the verb, or that the targets imply.
    pub noun: Option<&'static str>,
    /// The words that this form adds after the command's name.
    pub adds: &'static str,
}

/// Something that a command shows, and that people ask about in their own words.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Topic {
    /// A question needs one of these words.
    pub subjects: &'static str,
    /// It may also have these.
    pub details: &'static str,
    pub arguments: &'static str,
}

/// A property of a command and of all its subcommands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// It can lose data, so advice offers it only for a small misspelling or as a dry run.
    Dangerous,
    /// It stops nodes or runs programs, so a script should name its target.
    Disruptive,
    /// Its bare words are keys or other text, and not targets.
    TakesText,
    /// Its bare words are the names of commands.
    TakesCommands,
    /// Its bare words are a Redis command. The command above it works on keys.
    TakesRedisCommand,
    /// Its arguments introduce names, so a line that parses is never rewritten.
    Registers,
    /// Its cluster does not exist yet.
    NewCluster,
    /// Its slave does not exist yet.
    NewSlave,
    /// Its hosts are not registered yet.
    NewHosts,
    /// Its hosts need not be registered.
    AnyHosts,
    /// Its hosts should have no nodes.
    FreeHosts,
    /// Its full form requires a cluster, but its plan loses nothing. The only cluster is then the default.
    OnlyClusterByDefault,
    /// It works on all clusters, so the name of the only one adds nothing.
    AllClusters,
    /// A cluster may precede its other bare words.
    ClusterBeforeText,
    /// If a cluster has its name, that word means the cluster, unless the line has `-n`.
    YieldsToCluster,
    /// The same for any registered name.
    YieldsToName,
    /// It needs the cluster of its slave too.
    ClusterOfSlave,
    /// It must not work on a whole cluster if a part was named, although it changes nothing.
    ExactTarget,
    /// On a terminal, it shows one table for all kinds of target, and needs no noun.
    Table,
    /// It needs a terminal, runs programs or shows stored values, so the web page has no form for it.
    NotOnPage,
    /// It runs for a line that has only a noun, such as `hosts`.
    AnswersNoun,
    /// It runs for a line that has only a name, such as `c0`.
    AnswersName,
}

/// The words that a main option takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Any,
    /// A file, a directory or a URL.
    Path,
    /// A path, or the name of a file that exists.
    File,
    /// `KEY=VALUE`.
    Setting,
    /// Anything but a path or a setting.
    Name,
}

/// The words from which a missing subcommand is inferred. The values of ordinary options are left out.
#[derive(Debug, Default)]
pub(crate) struct Clues {
    pub bare: Words,
    /// The names of the options, without dashes.
    pub options: Words,
    /// The bare words and the values of options that may be targets.
    pub targets: Words,
    /// The most specific kind among the targets.
    pub kind: Option<Kind>,
    /// Whether a word that names nothing is in the place of the subcommand.
    pub has_unknown: bool,
}

impl Clues {
    pub(crate) fn has_option(&self, names: &str) -> bool {
        self.options.iter().any(|name| crate::words::spellings::has(names, name))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Implied {
    Subcommand(&'static str),
    NoSubcommand,
    /// The subcommand for the kind of the targets, or else the default.
    ByTargets,
}

/// Whose command a line is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Dkc,
    Redis,
    /// Both readings are likely, so the line is refused.
    Unclear,
}

impl Owner {
    pub(crate) fn redis_if(condition: bool) -> Owner {
        if condition { Owner::Redis } else { Owner::Dkc }
    }
}

impl clap::builder::CommandExt for Syntax {}

impl Syntax {
    pub(crate) fn new() -> Syntax {
        <Syntax as Default>::default()
    }

    /// Returns the command's own declaration, which is empty if it has none.
    pub(crate) fn of(command: &Command) -> &Syntax {
        static EMPTY: LazyLock<Syntax> = LazyLock::new(Syntax::new);
        command.get::<Syntax>().unwrap_or(&EMPTY)
    }

    /// Adds verbs that stand for the command's whole name, as `drain` does for `maintenance enter`.
    pub(crate) fn verbs(mut self, verbs: &'static str) -> Syntax {
        self.forms.push(Form { verbs, noun: None, adds: "" });
        self
    }

    /// Adds verbs that stand for the command together with a noun, as `add server` does for `grow`.
    pub(crate) fn phrase(mut self, verbs: &'static str, noun: &'static str) -> Syntax {
        self.forms.push(Form { verbs, noun: Some(noun), adds: "" });
        self
    }

    /// Makes the preceding verbs or phrase add words to the command, such as `--rolling`.
    pub(crate) fn adding(mut self, words: &'static str) -> Syntax {
        self.forms.last_mut().expect("a form precedes its words").adds = words;
        self
    }

    /// Adds a wording of several words that stands for the command with these arguments (see [`idiom`]).
    pub(crate) fn idiom(mut self, pattern: &'static str, arguments: &'static str) -> Syntax {
        self.idioms.push(Idiom { pattern, template: arguments, refusal: None, is_for_prompt: false });
        self
    }

    /// Adds a wording that has no exact equivalent, with the error's message and its lines of advice.
    pub(crate) fn refuse(
        mut self,
        pattern: &'static str,
        message: &'static str,
        advice: &'static str,
    ) -> Syntax {
        self.idioms.push(Idiom { pattern, template: advice, refusal: Some(message), is_for_prompt: false });
        self
    }

    /// Limits the preceding wording to the prompt, where it then comes before a Redis command in lower case.
    pub(crate) fn at_prompt(mut self) -> Syntax {
        self.idioms.last_mut().expect("a wording precedes").is_for_prompt = true;
        self
    }

    /// Lets a command that only reads answer questions such as `who is the leader` (see [`Topic`]).
    pub(crate) fn topic(
        mut self,
        subjects: &'static str,
        details: &'static str,
        arguments: &'static str,
    ) -> Syntax {
        self.topics.push(Topic { subjects, details, arguments });
        self
    }

    /// Sets the nouns of `spellings` that the command manages, so that `rotate certs` finds `tls rotate`.
    pub(crate) fn nouns(self, nouns: &'static str) -> Syntax {
        Syntax { nouns, ..self }
    }

    /// Sets other names of a subcommand, which are valid only after its verb.
    pub(crate) fn synonyms(self, synonyms: &'static str) -> Syntax {
        Syntax { synonyms, ..self }
    }

    /// Sets the options that tell a subcommand from a host or cluster of the same name. Without one of them,
    /// the word stays a name if it is registered, or if a script registers it.
    pub(crate) fn told_by(self, told_by: &'static str) -> Syntax {
        Syntax { told_by, ..self }
    }

    /// Sets words for which help and errors recommend the command. They never run it.
    pub(crate) fn search(self, search: &'static str) -> Syntax {
        Syntax { search, ..self }
    }

    /// Adds verbs that no command fulfils, and to which this one comes closest. `what` follows "dkc cannot".
    pub(crate) fn cannot(mut self, verbs: &'static str, what: &'static str) -> Syntax {
        self.cannot.push((verbs, what));
        self
    }

    /// Sets the subcommand or keyword of a line that neither names nor implies one.
    pub(crate) fn by_default(self, name: &'static str) -> Syntax {
        Syntax { default: Some(name), ..self }
    }

    /// Sets the function that chooses the subcommand of a line that names none.
    pub(crate) fn implies(self, choose: fn(&Clues, &Context) -> Implied) -> Syntax {
        Syntax { implies: Some(choose), ..self }
    }

    /// Adds an option that takes a bare word which is no target. Earlier ones are preferred.
    pub(crate) fn main(mut self, option: &'static str, shape: Shape) -> Syntax {
        self.main.push((option, shape));
        self
    }

    /// Sets options whose value must not be taken for a target, although it is one in other commands.
    pub(crate) fn own_options(self, own_options: &'static str) -> Syntax {
        Syntax { own_options, ..self }
    }

    /// Sets flags that only say what the command does anyway, such as `wait`.
    pub(crate) fn implied_options(self, implied_options: &'static str) -> Syntax {
        Syntax { implied_options, ..self }
    }

    /// Adds the advice for options that the command lacks.
    pub(crate) fn redirect(mut self, options: &'static str, advice: &'static str) -> Syntax {
        self.redirects.push((options, advice));
        self
    }

    /// Adds the line to offer for targets that the command cannot act on. `{}` stands for the target.
    /// Without kinds, the line is for an unknown word in the place of a subcommand.
    pub(crate) fn instead(mut self, kinds: &'static [Kind], line: &'static str) -> Syntax {
        self.instead.push((kinds, line));
        self
    }

    /// Sets the line that shows the possible values of a missing argument, which has this placeholder.
    pub(crate) fn listing(self, placeholder: &'static str, line: &'static str) -> Syntax {
        Syntax { listing: Some((placeholder, line)), ..self }
    }

    pub(crate) fn prepare(self, prepare: Prepare) -> Syntax {
        Syntax { prepare: Some(prepare), ..self }
    }

    /// Sets a verb's test for a line that parses, but whose names do not exist in the places where they are.
    pub(crate) fn misplaced(self, test: fn(&Outline, &Context) -> bool) -> Syntax {
        Syntax { misplaced: Some(test), ..self }
    }

    /// Sets the names that the command shares with Redis. Without this, only capitals reach Redis's command.
    pub(crate) fn shares(self, names: &'static str, arbiter: Arbiter) -> Syntax {
        Syntax { shares: Some((names, arbiter)), ..self }
    }

    pub(crate) fn mark(mut self, mark: Mark) -> Syntax {
        self.marks.push(mark);
        self
    }
}

/// Returns every command below `root` with its full name, each before its subcommands.
pub(crate) fn commands_below(root: &Command) -> Vec<(String, &Command)> {
    let mut all = Vec::new();
    for command in root.get_subcommands() {
        let name = command.get_name();
        all.push((name.to_owned(), command));
        all.extend(
            commands_below(command).into_iter().map(|(rest, below)| (format!("{name} {rest}"), below)),
        );
    }
    all
}

/// Returns whether the word is a parameter's name, with or without `=VALUE`.
pub(crate) fn is_parameter(word: &str) -> bool {
    word.split('=').next().is_some_and(|name| dkc_cluster::config::Parameter::named(name).is_some())
}
