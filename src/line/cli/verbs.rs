//! Lists every verb in one table. A row has the verb's arguments, the function that runs it, its
//! [`Behaviour`], and its exit statuses other than 0, 1 and 2.

use super::joined;
use crate::commands::*;
use crate::errors::CommandError;
use crate::errors::Exit::{self, *};
use crate::execution::session::Session;
use crate::words::behaviour::{Behaviour, DryRun, Effect, Local, Nested, NoDryRun, Paged, Read, Remote};

/// The exit statuses of a verb that edits the inventory.
const EDIT: &[Exit] = &[Unknown, Refused, Busy];
/// The exit statuses of a verb that queries hosts.
const QUERY: &[Exit] = &[Unknown, Unreachable, Interrupted];
/// The exit statuses of a verb that works on hosts without a plan.
const ON_HOSTS: &[Exit] = &[Unknown, NotConfirmed, Unreachable, Interrupted];
/// The exit statuses of a verb that updates local files from hosts.
const SYNC: &[Exit] = &[Unknown, Refused, Busy, Unreachable, Pending, Interrupted];
/// The exit statuses of a verb that carries out a plan.
const PLAN: &[Exit] =
    &[Unknown, Refused, NotConfirmed, Busy, Unreachable, PartlyApplied, OutcomeUnknown, Pending, Interrupted];

macro_rules! verbs {
    ($($(#[$attribute:meta])* $verb:ident($args:ty) => $run:path, $behaviour:expr, $exits:expr;)*) => {
        /// Every verb.
        #[derive(Debug, clap::Subcommand)]
        pub enum Verb {
            $($(#[$attribute])* $verb($args),)*
        }

        impl Verb {
            pub async fn run(self, session: &mut Session) -> Result<(), CommandError> {
                crate::execution::new_hosts::offer_logins_to_backups(session.store.clone());
                match self {
                    $(Verb::$verb(args) => Box::pin($run(session, args)).await,)*
                }
            }

            fn behaviour(&self) -> Behaviour {
                match self {
                    $(Verb::$verb(args) => {
                        let behaviour_of: fn(&$args) -> Behaviour = $behaviour;
                        behaviour_of(args)
                    })*
                }
            }
        }

        const EXITS: &[(&str, &[Exit])] = &[$((stringify!($verb), $exits)),*];
    };
}

verbs! {
    #[command(subcommand)]
    Register(joined::Register) => joined::register, joined::Register::behaviour, EDIT;
    #[command(subcommand)]
    Unregister(unregister::Args) => unregister::run, unregister::Args::behaviour, EDIT;
    #[command(subcommand)]
    Modify(modify::Args) => modify::run, modify::Args::behaviour, EDIT;
    #[command(subcommand)]
    Show(show::Args) => show::run, |_| Paged, QUERY;
    List(list::Args) => list::run, |_| Paged, QUERY;
    History(history::Args) => history::run, |_| Paged, &[Unknown];
    Undo(undo::Args) => undo::run, |_| Local(DryRun), EDIT;
    Check(check::Args) => check::run, check::Args::behaviour, PLAN;
    #[command(subcommand)]
    Diff(diff::Args) => diff::run, |_| Paged, &[Unknown, Unreachable, Pending, Interrupted];
    Apply(apply::Args) => apply::run, |_| Remote(DryRun), PLAN;
    Deploy(deploy::Args) => deploy::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Launch(launch::Args) => launch::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Start(start::Args) => start::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Stop(stop::Args) => stop::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Restart(restart::Args) => restart::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Maintenance(maintenance::Args) => maintenance::run, |_| Remote(DryRun), PLAN;
    Upgrade(upgrade::Args) => upgrade::run, |_| Remote(DryRun), PLAN;
    Grow(grow::Args) => grow::run, |_| Remote(DryRun), PLAN;
    Shrink(shrink::Args) => shrink::run, |_| Remote(DryRun), PLAN;
    Replace(replace::Args) => replace::run, |_| Remote(DryRun), PLAN;
    Rescue(rescue::Args) => rescue::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Repair(repair::Args) => repair::run, |_| Remote(DryRun), PLAN;
    Detach(detach::Args) => detach::run, |_| Remote(DryRun), PLAN;
    Attach(attach::Args) => attach::run, |_| Remote(DryRun), PLAN;
    Autoscale(autoscale::Args) => autoscale::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Plan(plan::Args) => plan::run, plan::Args::behaviour, PLAN;
    #[command(subcommand)]
    Destroy(destroy::Args) => destroy::run, |_| Remote(DryRun), PLAN;
    Status(status::Args) => status::run, |_| Read(DryRun),
        &[Unknown, Unreachable, Pending, Degraded, NotServing, StatusUnknown, Interrupted];
    Top(top::Args) => top::run, |_| Read(DryRun), &[];
    #[command(visible_alias = "dashboard")]
    Web(web::Args) => run_web, |_| Nested(NoDryRun), &[];
    Metrics(metrics::Args) => metrics::run, |_| Paged, &[];
    Prometheus(prometheus::Args) => prometheus::run, |_| Local(DryRun), SYNC;
    Ring(ring::Args) => ring::run, ring::Args::behaviour, PLAN;
    Data(data::Args) => data::run, data::Args::behaviour,
        &[Unknown, Refused, NotConfirmed, Unreachable, OutcomeUnknown, Interrupted];
    #[command(subcommand)]
    Backup(backup::Args) => backup::run, backup::Args::behaviour, PLAN;
    Restore(restore::Args) => restore::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Standby(standby::Args) => standby::run, standby::Args::behaviour, PLAN;
    Recover(recover::Args) => recover::run, |_| Remote(DryRun), PLAN;
    Bench(bench::Args) => bench::run, |_| Read(NoDryRun), QUERY;
    Playground(playground::Args) => playground::run, playground::Args::behaviour, PLAN;
    Serve(dkcd::container::ServeArguments) => refuse_in_shell, |_| Read(NoDryRun), &[];
    Sidecar(dkcd::container::SidecarArguments) => refuse_in_shell, |_| Read(NoDryRun), &[];
    Exec(exec::Args) => exec::run, |_| Remote(NoDryRun), ON_HOSTS;
    Push(push::Args) => push::run, |_| Remote(DryRun), ON_HOSTS;
    Pull(pull::Args) => pull::run, |_| Read(DryRun), ON_HOSTS;
    Logs(logs::Args) => logs::run, |_| Read(DryRun), ON_HOSTS;
    Events(events::Args) => events::run, |_| Read(DryRun), &[Unknown, Interrupted];
    Report(report::Args) => report::run, |_| Read(NoDryRun), &[Unknown, Interrupted];
    #[command(subcommand)]
    Trust(trust::Args) => trust::run, trust::Args::behaviour, ON_HOSTS;
    #[command(subcommand)]
    Tls(tls::Args) => tls::run, tls::Args::behaviour, PLAN;
    #[command(subcommand)]
    Authority(authority::Args) => authority::run, |_| Local(DryRun),
        &[Unknown, Refused, NotConfirmed, Busy, Unreachable];
    #[command(subcommand)]
    Token(token::Args) => token::run, token::Args::behaviour, PLAN;
    Userdata(userdata::Args) => userdata::run, |_| Read(DryRun),
        &[Unknown, Refused, Unreachable, Interrupted];
    Join(join::Args) => join::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Adopt(adopt::Args) => adopt::run, |_| Local(DryRun), &[Unknown, Refused, Busy, Unreachable];
    Fetch(fetch::Args) => fetch::run, |_| Local(DryRun), SYNC;
    Resume(resume::Args) => resume::run, |_| Remote(DryRun), PLAN;
    #[command(subcommand)]
    Use(r#use::Args) => r#use::run, |_| Read(DryRun), &[Unknown];
    Set(set::Args) => set::run, |_| Read(DryRun), &[];
    #[command(subcommand)]
    Audit(audit::Args) => audit::run, |_| Paged, &[];
    #[command(subcommand)]
    Lock(lock::Args) => lock::run, lock::Args::behaviour, &[NotConfirmed];
    Symbolize(symbolize::Args) => symbolize::run, |_| Read(DryRun), &[];
    Explain(explain::Args) => explain::run, |_| Paged, &[Unknown];
    Completion(completion::Args) => completion::run, |_| Read(DryRun), &[];
    #[command(alias = "?")]
    Help(help::Args) => run_help, |_| Paged, &[];
    #[command(visible_alias = "exit")]
    Quit(quit::Args) => quit::run, |_| Read(DryRun), &[];
    #[command(hide = true)]
    Generate(generate::Args) => run_generate, |_| Read(NoDryRun), &[];
}

impl Verb {
    /// Returns the kind of change that the command makes.
    pub fn kind(&self) -> Effect {
        self.behaviour().effect()
    }

    /// Returns whether the output may go through a pager.
    pub fn is_paged(&self) -> bool {
        self.behaviour() == Paged
    }

    /// Returns whether the command supports `--dry-run`. The runner refuses the flag for all other commands.
    pub(crate) fn has_dry_run(&self) -> bool {
        self.behaviour().has_dry_run()
    }
}

/// The subcommands whose exit statuses differ from those of their verb.
const OWN_EXITS: &[(&str, &[Exit])] = &[
    ("backup test", &[Unknown, Refused, Pending, Interrupted]),
    ("backup forget", &[Unknown, Refused]),
    ("register app", PLAN),
    ("modify app", PLAN),
    ("unregister app", PLAN),
    ("modify namespace", PLAN),
];

/// Returns the exit statuses of a command such as `stop cluster`. The program itself has all statuses.
pub(super) fn exit_statuses_of(command: &str) -> &'static [Exit] {
    if let Some((_, exits)) = OWN_EXITS.iter().find(|(name, _)| *name == command) {
        return exits;
    }
    let verb = command.split_once(' ').map_or(command, |(verb, _)| verb).replace('-', "");
    let row = EXITS.iter().find(|(variant, _)| variant.eq_ignore_ascii_case(&verb));
    row.map_or(&Exit::ALL[..], |(_, exits)| *exits)
}

/// `crate::main` runs `serve` and `sidecar` itself, before there is a session.
async fn refuse_in_shell<Args>(_: &mut Session, _: Args) -> Result<(), CommandError> {
    let what = "serve and sidecar run as programs of their own, not inside the shell";
    Err(CommandError::usage(what).next("dkc serve --dir DIR"))
}

async fn run_help(session: &mut Session, args: help::Args) -> Result<(), CommandError> {
    help::run(session, args, super::line()).await
}

async fn run_web(session: &mut Session, args: web::Args) -> Result<(), CommandError> {
    web::run(session, args, super::built_line()).await
}

async fn run_generate(session: &mut Session, args: generate::Args) -> Result<(), CommandError> {
    generate::run(session, args, &super::program()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::cli;

    /// Commands that show their plan with `--dry-run`. Before you add one, check that it honours `dry_run`
    /// wherever it writes.
    const SHOW: &str = "
        register host h; register cluster -n c0 h; register slave; register pair --id 0; register config -n prod
        unregister app a
        unregister host h; unregister cluster -n c0; unregister slave --id 0; unregister pair --id 0; unregister config -n prod
        modify host h; modify cluster -n c0; modify slave --id 0; modify pair --id 0; modify config heartbeat_ms=60
        register app a --on h; modify app a; modify namespace a --spread; backup enable; backup disable
        undo; check --fix; apply config; apply f; deploy; launch cluster -n c0 --servers 3 --from h; start cluster; start slave; stop cluster
        stop slave; restart cluster; restart slave; upgrade -n c0; grow h; shrink -n c0 --no 1; replace -n c0 --no 1 --address h
        rescue -n c0 --no 1; detach -n c0 --no 1; attach h; autoscale --min 3 --max 9 --spares h; plan apply 1; plan discard
        destroy cluster -n c0; destroy slave --id 0; ring merge; data import f; backup create; backup delete b; backup prune
        backup schedule --every daily; backup schedule remove -n c0; restore -n c0 --backup b; recover -n c0; push h f d
        tls rotate; tls revoke --slave 0; authority export --to f; authority import --from f; token issue
        token revoke 0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a01; join --token f; adopt slave --id 0; fetch h; fetch; resume; playground down
        playground list; repair skip --tablet 0 --entry 1; repair rebuild --tablet 0 --no 1; prometheus --to d
        data migrate --from redis://h; backup follow; standby create -n c0 --as c1; standby promote -n c1; standby remove -n c1
        backup forget --from d; backup test; maintenance enter h; maintenance exit h; maintenance reboot h; maintenance run h -- true";
    /// Commands that act at once and therefore refuse `--dry-run`.
    const REFUSE: &str = "
        data; data set k v; data rm k; data rename k l; data incr k; data decr k; data touch k; data export --to f
        data sub set k l v; data sub add k l; data sub rm k l; data queue push q v; data queue pop q; data queue remove q 1
        data keyqueue push q k v; data keyqueue pop q; data keyqueue remove q 1; data cas init k; data cas set k 1 2
        data cas incr k; data cas decr k; exec h -- true; trust update h; lock break; report; bench; playground; playground up
        generate d; data user set u; data user rm u; web; serve --dir d; sidecar --dir d; data run set k v";
    /// Commands that write nothing, or that skip their writes with `--dry-run`.
    const READ: &str = "
        show host; show cluster; show slave; show pair; show instance; show config; list host; list cluster; list slave; list pair
        list instance; list config; list namespace; show namespace; history; check; trust show; diff config; status; top; metrics; ring version; plan show
        standby status; data watch
        plan list; tls show; token list; userdata --token f; logs; symbolize; data print k; data attr k; data history k
        data sub list k; data queue length q; data queue dump q; data keyqueue length q; data keyqueue dump q; data cas get k
        data keys; data count; data usage; data export; backup list; backup show b; backup verify b; backup schedule list; backup key f
        pull h f d; use cluster c0; use none; set; audit list; audit verify; lock show; explain; completion bash; help; quit
        data user list; events; data locate k; data run get k; use namespace n";

    fn lines(text: &str) -> impl Iterator<Item = Vec<String>> {
        text.split([';', '\n']).filter_map(shlex::split).filter(|words| !words.is_empty())
    }

    /// This test fails for a new command until you add the command to one of the three lists.
    #[test]
    fn every_command_supports_or_refuses_a_dry_run() {
        let mut missing = leaves(&cli::line(), "");
        for (list, has_dry_run) in [(SHOW, true), (REFUSE, false), (READ, true)] {
            for words in lines(list) {
                let parsed = cli::parse_line(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
                assert_eq!(parsed.command.has_dry_run(), has_dry_run, "{words:?}");
                assert!(list != READ || parsed.command.kind() == Effect::Read, "{words:?}");
                assert!(list != SHOW || parsed.command.kind() != Effect::Read, "{words:?} is not audited");
                let line = words.join(" ") + " ";
                missing.retain(|leaf| !line.starts_with(leaf));
            }
        }
        assert!(missing.is_empty(), "in no list: {missing:?}");
    }

    /// Returns the full name of each command that has no subcommands, followed by a space.
    fn leaves(command: &clap::Command, above: &str) -> Vec<String> {
        let below = command.get_subcommands().map(|next| (next, format!("{above}{} ", next.get_name())));
        let found: Vec<String> = below.flat_map(|(next, words)| leaves(next, &words)).collect();
        if found.is_empty() { vec![above.to_owned()] } else { found }
    }

    #[test]
    fn the_page_has_a_form_for_each_command_of_an_operator_and_its_input_never_becomes_an_option() {
        let forms = web::forms(crate::line::cli::built_line());
        let line = |command, name: &str, rest: &str| {
            let typed = [("--name", name), ("", rest), ("--yes", "on"), ("--confirm", "c0@g1")]
                .map(|(option, text)| (option.into(), text.into()));
            forms.for_command(command).unwrap().to_words(&typed.into()).join("|")
        };
        assert_eq!(line("grow", "\u{feff}c0 ", "h1, h2;\r\nh3\u{3000}"), "grow|--name|c0|h1|h2|h3");
        assert_eq!(line("grow", "--yes", "h1 --yes"), "grow|--name=--yes|--|h1|--yes");
        assert_eq!(line("modify config", "g", "a=1,2\r\n\r\nb=3"), "modify|config|--name|g|a=1,2|b=3");
        for command in
            ["backup test", "modify namespace", "unregister app", "maintenance enter", "tls rotate"]
        {
            assert!(forms.for_command(command).is_some(), "{command}");
        }
        for command in ["exec", "maintenance run", "push", "data print", "backup key", "serve", "set"] {
            assert!(forms.for_command(command).is_none(), "{command}");
        }
    }
}
