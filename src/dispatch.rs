//! Maps each command to the function that runs it, and classifies the commands for auditing, Ctrl-C, paging
//! and `--dry-run`.

use crate::cli::{self, Command};
use crate::commands::*;
use crate::error::{CommandError, codes};
use crate::session::Session;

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

impl Command {
    /// Returns the kind of change that the command makes.
    ///
    /// Do not add a wildcard arm. A new verb must be classified here, or its changes would not be audited.
    pub fn kind(&self) -> Effect {
        match self {
            Command::Register(_)
            | Command::Unregister(_)
            | Command::Modify(_)
            | Command::Undo(_)
            | Command::Adopt(_)
            | Command::Fetch(_)
            | Command::Authority(_)
            | Command::Prometheus(_)
            | Command::Trust(trust::Args::Update { .. })
            | Command::Plan(plan::Args::Discard { .. })
            | Command::Lock(lock::Args::Break) => Effect::Local,
            Command::Check(args) if args.fix => Effect::Remote,
            Command::Ring(args) if args.is_changing() => Effect::Remote,
            Command::Tls(args) if args.is_changing() => Effect::Remote,
            Command::Token(args) if args.is_changing() => Effect::Remote,
            Command::Data(args) if args.is_changing() => Effect::Remote,
            Command::Backup(args) if args.is_changing() => Effect::Remote,
            Command::Standby(args) if args.is_changing() => Effect::Remote,
            Command::Restore(_)
            | Command::Recover(_)
            | Command::Join(_)
            | Command::Deploy(_)
            | Command::Apply(_)
            | Command::Launch(_)
            | Command::Start(_)
            | Command::Stop(_)
            | Command::Restart(_)
            | Command::Maintenance(_)
            | Command::Upgrade(_)
            | Command::Destroy(_)
            | Command::Grow(_)
            | Command::Shrink(_)
            | Command::Replace(_)
            | Command::Rescue(_)
            | Command::Repair(_)
            | Command::Detach(_)
            | Command::Attach(_)
            | Command::Autoscale(_)
            | Command::Plan(plan::Args::Apply { .. })
            | Command::Exec(_)
            | Command::Push(_)
            | Command::Resume(_) => Effect::Remote,
            Command::Playground(_) | Command::Web(_) | Command::Data(data::Args { command: None, .. }) => {
                Effect::Nested
            }
            Command::Show(_)
            | Command::List(_)
            | Command::History(_)
            | Command::Check(_)
            | Command::Diff(_)
            | Command::Plan(plan::Args::Show { .. } | plan::Args::List)
            | Command::Status(_)
            | Command::Top(_)
            | Command::Metrics(_)
            | Command::Ring(_)
            | Command::Data(_)
            | Command::Backup(_)
            | Command::Standby(_)
            | Command::Bench(_)
            | Command::Pull(_)
            | Command::Logs(_)
            | Command::Events(_)
            | Command::Report(_)
            | Command::Trust(trust::Args::Show { .. })
            | Command::Tls(_)
            | Command::Token(_)
            | Command::Userdata(_)
            | Command::Use(_)
            | Command::Set(_)
            | Command::Audit(_)
            | Command::Lock(lock::Args::Show)
            | Command::Serve(_)
            | Command::Sidecar(_)
            | Command::Symbolize(_)
            | Command::Explain(_)
            | Command::Completion(_)
            | Command::Help(_)
            | Command::Quit(_)
            | Command::Generate(_) => Effect::Read,
        }
    }

    /// Returns whether the output may go through a pager. These commands print one text and then end.
    pub fn is_paged(&self) -> bool {
        use Command::*;
        matches!(
            self,
            Help(_) | Show(_) | List(_) | History(_) | Audit(_) | Diff(_) | Explain(_) | Metrics(_)
        )
    }

    /// Returns whether the command supports `--dry-run`, because it either writes nothing or shows its plan.
    /// The runner refuses the flag for all other commands.
    ///
    /// Do not add a wildcard arm. A new verb that ignores the flag would make changes during a dry run.
    pub fn has_dry_run(&self) -> bool {
        match self {
            Command::Exec(_)
            | Command::Report(_)
            | Command::Bench(_)
            | Command::Web(_)
            | Command::Serve(_)
            | Command::Sidecar(_)
            | Command::Generate(_)
            | Command::Trust(trust::Args::Update { .. })
            | Command::Lock(lock::Args::Break) => false,
            Command::Data(args) => args.has_dry_run(),
            Command::Playground(args) => args.has_dry_run(),
            Command::Register(_)
            | Command::Unregister(_)
            | Command::Modify(_)
            | Command::Show(_)
            | Command::List(_)
            | Command::History(_)
            | Command::Undo(_)
            | Command::Check(_)
            | Command::Diff(_)
            | Command::Apply(_)
            | Command::Deploy(_)
            | Command::Launch(_)
            | Command::Start(_)
            | Command::Stop(_)
            | Command::Restart(_)
            | Command::Maintenance(_)
            | Command::Upgrade(_)
            | Command::Grow(_)
            | Command::Shrink(_)
            | Command::Replace(_)
            | Command::Rescue(_)
            | Command::Repair(_)
            | Command::Detach(_)
            | Command::Attach(_)
            | Command::Autoscale(_)
            | Command::Plan(_)
            | Command::Destroy(_)
            | Command::Status(_)
            | Command::Top(_)
            | Command::Metrics(_)
            | Command::Ring(_)
            | Command::Backup(_)
            | Command::Standby(_)
            | Command::Restore(_)
            | Command::Recover(_)
            | Command::Push(_)
            | Command::Pull(_)
            | Command::Logs(_)
            | Command::Events(_)
            | Command::Trust(trust::Args::Show { .. })
            | Command::Tls(_)
            | Command::Authority(_)
            | Command::Prometheus(_)
            | Command::Token(_)
            | Command::Userdata(_)
            | Command::Join(_)
            | Command::Adopt(_)
            | Command::Fetch(_)
            | Command::Resume(_)
            | Command::Use(_)
            | Command::Set(_)
            | Command::Audit(_)
            | Command::Lock(lock::Args::Show)
            | Command::Symbolize(_)
            | Command::Explain(_)
            | Command::Completion(_)
            | Command::Help(_)
            | Command::Quit(_) => true,
        }
    }
}

/// Runs one command.
pub async fn dispatch(session: &mut Session, command: Command) -> Result<(), CommandError> {
    match command {
        Command::Register(args) => register::run(session, args).await,
        Command::Unregister(args) => unregister::run(session, args).await,
        Command::Modify(args) => modify::run(session, args).await,
        Command::Show(args) => show::run(session, args).await,
        Command::List(args) => list::run(session, args).await,
        Command::History(args) => history::run(session, args).await,
        Command::Undo(args) => undo::run(session, args).await,
        Command::Check(args) => check::run(session, args).await,
        Command::Diff(args) => diff::run(session, args).await,
        Command::Apply(args) => apply::run(session, args).await,
        Command::Deploy(args) => deploy::run(session, args).await,
        Command::Launch(args) => launch::run(session, args).await,
        Command::Start(args) => start::run(session, args).await,
        Command::Stop(args) => stop::run(session, args).await,
        Command::Restart(args) => restart::run(session, args).await,
        Command::Maintenance(args) => maintenance::run(session, args).await,
        Command::Events(args) => events::run(session, args).await,
        Command::Upgrade(args) => upgrade::run(session, args).await,
        Command::Grow(args) => grow::run(session, args).await,
        Command::Shrink(args) => shrink::run(session, args).await,
        Command::Replace(args) => replace::run(session, args).await,
        Command::Rescue(args) => rescue::run(session, args).await,
        Command::Repair(args) => repair::run(session, args).await,
        Command::Detach(args) => detach::run(session, args).await,
        Command::Attach(args) => attach::run(session, args).await,
        Command::Autoscale(args) => autoscale::run(session, args).await,
        Command::Plan(args) => plan::run(session, args).await,
        Command::Destroy(args) => destroy::run(session, args).await,
        Command::Status(args) => status::run(session, args).await,
        Command::Web(args) => web::run(session, args).await,
        Command::Top(args) => top::run(session, args).await,
        Command::Prometheus(args) => prometheus::run(session, args).await,
        Command::Metrics(args) => metrics::run(session, args).await,
        Command::Ring(args) => ring::run(session, args).await,
        Command::Data(args) => data::run(session, args).await,
        Command::Backup(args) => backup::run(session, args).await,
        Command::Recover(args) => recover::run(session, args).await,
        Command::Standby(args) => standby::run(session, args).await,
        Command::Restore(args) => restore::run(session, args).await,
        Command::Bench(args) => bench::run(session, args).await,
        Command::Playground(args) => playground::run(session, args).await,
        // `crate::main` runs these two itself, before there is a session.
        Command::Serve(_) | Command::Sidecar(_) => Err(CommandError::new(
            &codes::USAGE,
            "serve and sidecar run as programs of their own, not inside the shell",
        )
        .next("dkc serve --dir DIR")),
        Command::Exec(args) => exec::run(session, args).await,
        Command::Push(args) => push::run(session, args).await,
        Command::Pull(args) => pull::run(session, args).await,
        Command::Logs(args) => logs::run(session, args).await,
        Command::Report(args) => report::run(session, args).await,
        Command::Tls(args) => tls::run(session, args).await,
        Command::Authority(args) => authority::run(session, args).await,
        Command::Token(args) => token::run(session, args).await,
        Command::Userdata(args) => userdata::run(session, args).await,
        Command::Join(args) => join::run(session, args).await,
        Command::Adopt(args) => adopt::run(session, args).await,
        Command::Fetch(args) => fetch::run(session, args).await,
        Command::Trust(args) => trust::run(session, args).await,
        Command::Resume(args) => resume::run(session, args).await,
        Command::Use(args) => r#use::run(session, args).await,
        Command::Set(args) => set::run(session, args).await,
        Command::Audit(args) => audit::run(session, args).await,
        Command::Lock(args) => lock::run(session, args).await,
        Command::Symbolize(args) => symbolize::run(session, args).await,
        Command::Explain(args) => explain::run(session, args).await,
        Command::Completion(args) => completion::run(session, args).await,
        Command::Help(args) => help::run(session, args, cli::line()).await,
        Command::Quit(args) => quit::run(session, args).await,
        Command::Generate(args) => generate::run(session, args, &cli::program()).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commands that show their plan with `--dry-run`. Before you add one, check that it honours `dry_run`
    /// wherever it writes.
    const SHOW: &str = "
        register host h; register cluster -n c0 h; register slave; register pair --id 0; register config -n prod
        unregister host h; unregister cluster -n c0; unregister slave --id 0; unregister pair --id 0; unregister config -n prod
        modify host h; modify cluster -n c0; modify slave --id 0; modify pair --id 0; modify config heartbeat_ms=60
        undo; check --fix; apply config; apply f; deploy; launch cluster -n c0 --servers 3 --from h; start cluster; start slave; stop cluster
        stop slave; restart cluster; restart slave; upgrade -n c0; grow h; shrink -n c0 --no 1; replace -n c0 --no 1 --address h
        rescue -n c0 --no 1; detach -n c0 --no 1; attach h; autoscale --min 3 --max 9 --spares h; plan apply 1; plan discard
        destroy cluster -n c0; destroy slave --id 0; ring merge; data import f; backup create; backup delete b; backup prune
        backup schedule --every daily; backup schedule remove -n c0; restore -n c0 --backup b; recover -n c0; push h f d
        tls rotate; tls revoke --slave 0; authority export --to f; authority import --from f; token issue
        token revoke 0b1e7c1c-6f0f-4f0e-9d55-3f2b8d0c7a01; join --token f; adopt slave --id 0; fetch h; fetch; resume; playground down
        playground list; repair skip --tablet 0 --entry 1; repair rebuild --tablet 0 --no 1; prometheus --to d
        data migrate --from redis://h; backup follow; standby create -n c0 --as c1; standby promote -n c1; standby remove -n c1
        maintenance enter h; maintenance exit h; maintenance reboot h; maintenance run h -- true";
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
        data keys; data count; data export; backup list; backup show b; backup verify b; backup schedule list; backup key f
        pull h f d; use cluster c0; use none; set; audit list; audit verify; lock show; explain; completion bash; help; quit
        data user list; events; data locate k; data run get k; use namespace n";

    fn lines(text: &str) -> impl Iterator<Item = Vec<String>> {
        text.split([';', '\n']).filter_map(shlex::split).filter(|words| !words.is_empty())
    }

    /// This test fails for a new command until you add the command to one of the three lists.
    #[test]
    fn every_command_shows_what_it_would_do_or_refuses_a_dry_run() {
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
}
