//! Classifies commands for auditing, Ctrl-C, paging and `--dry-run`. Each verb declares its [`Behaviour`] in
//! the table of verbs, or in a method of its arguments if the behaviour depends on them.

pub(crate) use self::Behaviour::{Local, Nested, Paged, Read, Remote};
pub(crate) use self::DryRunSupport::{DryRun, NoDryRun};

/// The kind of change that a command makes. It decides whether the command is audited and how Ctrl-C acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Changes neither the inventory nor a cluster, apart from the test keys that `bench` writes. It is not
    /// audited, and Ctrl-C ends it at once.
    Read,
    /// Changes the inventory on this machine.
    Local,
    /// Changes hosts or data. The first Ctrl-C stops it at the next safe point.
    Remote,
    /// Runs other commands, from its own prompt or from the web page. It handles Ctrl-C itself.
    Nested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DryRunSupport {
    /// With `--dry-run`, the command writes nothing. If it would change something, it shows its plan.
    DryRun,
    /// The command would act at once, so the runner refuses `--dry-run`.
    NoDryRun,
}

/// A command's [`Effect`], and whether it supports `--dry-run` and a pager.
///
/// Do not choose a behaviour in a wildcard arm. A new subcommand could then escape the audit log, or make
/// changes during a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// Like `Read(DryRun)`, but the command prints one text and ends, so the text may go through a pager.
    Paged,
    Read(DryRunSupport),
    Local(DryRunSupport),
    Remote(DryRunSupport),
    Nested(DryRunSupport),
}

impl Behaviour {
    pub(crate) fn effect(self) -> Effect {
        match self {
            Paged | Read(_) => Effect::Read,
            Local(_) => Effect::Local,
            Remote(_) => Effect::Remote,
            Nested(_) => Effect::Nested,
        }
    }

    pub(crate) fn has_dry_run(self) -> bool {
        matches!(self, Paged | Read(DryRun) | Local(DryRun) | Remote(DryRun) | Nested(DryRun))
    }
}
