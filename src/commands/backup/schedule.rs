//! `backup schedule` installs a systemd timer on this machine that creates backups and deletes old ones. dkc
//! has no scheduler of its own. The timer runs the same commands that an operator would type, with the same
//! inventory and permissions.

pub(super) mod trial;
pub(crate) mod units;

use std::process::Command as Process;
use std::{fs, io};

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Order;
use serde::Serialize;

use self::trial::Trial;
use self::units::{Schedule, UnitFiles};
use super::create::{SharedBackupArgs, recipients_of_cluster, require_encryption_choice};
use super::prune::{self, KeepArgs};
use super::systemd::{Units, UnitsArg, file_error};
use super::{absolute_text, backup_command_line, cluster_id, location, location_text};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::arguments::{NamedCluster, OptionalCluster};
use crate::words::behaviour::{Behaviour, DryRun, Read, Remote};
use crate::words::syntax::{Mark, Syntax};
use dkc_archive::retention::Rules;

/// With the default pause, the retries of an hourly backup end long before the next one is due.
const RETRIES: u32 = 3;

#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "The timer is enabled only after systemd has made a first backup in the environment of the \
                  service. For root these are system units. For other users they are user units, \
                  which run only while you are logged in unless you use loginctl enable-linger. \
                  Each backup is named after its \
                  cluster and time. Old backups are deleted only with a --keep option, and only after the \
                  new one is complete. Put S3 credentials in /etc/dkc/backup-CLUSTER.env, or in \
                  ~/.config/dkc/ for a user. \
                  A failed backup is retried three times, five minutes apart; then the service fails. \
                  journalctl -u dkc-backup-CLUSTER shows what happened.\n\n\
                  EXAMPLES\n  backup schedule -n c0 --every daily --keep-daily 7 --keep-weekly 5\n  \
                  backup schedule -n c0 --every 'Mon..Fri 02:30' --to s3://backups/production --encrypt-to team.txt --keep-last 30\n  \
                  backup schedule list\n  backup schedule remove -n c0"
)]
pub struct ScheduleArgs {
    #[command(subcommand)]
    pub command: Option<ScheduleCommand>,
    #[command(flatten)]
    pub of: OptionalCluster,
    /// When: hourly, daily, weekly, or any OnCalendar of systemd
    #[arg(long, required = true, value_name = "TIME", value_parser = parse_every)]
    pub every: Option<String>,
    #[command(flatten)]
    pub how: SharedBackupArgs,
    #[command(flatten)]
    pub keep: KeepArgs,
    #[command(flatten)]
    pub units: UnitsArg,
}

#[derive(Debug, clap::Subcommand)]
pub enum ScheduleCommand {
    /// List the schedules of this machine
    List {
        #[command(flatten)]
        units: UnitsArg,
    },
    /// Remove the schedule of a cluster; its backups stay
    #[command(add = Syntax::new().mark(Mark::OnlyClusterByDefault))]
    Remove {
        #[command(flatten)]
        of: NamedCluster,
        #[command(flatten)]
        units: UnitsArg,
    },
}

impl ScheduleArgs {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self.command {
            Some(ScheduleCommand::List { .. }) => Read(DryRun),
            None | Some(ScheduleCommand::Remove { .. }) => Remote(DryRun),
        }
    }
}

/// Checks only that the value is safe in one line of a unit file. [`check_time`] asks systemd whether it is a
/// valid time.
fn parse_every(word: &str) -> Result<String, String> {
    let is_allowed = |letter: char| !letter.is_control() && letter != '%';
    if !word.trim().is_empty() && word.chars().all(is_allowed) {
        Ok(word.trim().to_owned())
    } else {
        Err("hourly, daily, weekly or a time in systemd.time(7) format, such as 'Mon..Fri 02:30'".into())
    }
}

pub(crate) async fn run(session: &Session, args: ScheduleArgs) -> Result<(), CommandError> {
    match &args.command {
        Some(ScheduleCommand::List { units }) => list(session, &Units::from_arg(session, units)?),
        Some(ScheduleCommand::Remove { of, units }) => {
            remove(session, &Units::from_arg(session, units)?, &of.name)
        }
        None => install_schedule(session, &args).await,
    }
}

/// Reads the cluster's unit files. Returns `None` if the cluster has no schedule.
fn read_unit_files(units: &Units, cluster: &ClusterName) -> Result<Option<UnitFiles>, CommandError> {
    let (timer, service) =
        (units.read(&units::timer_name(cluster))?, units.read(&units::service_name(cluster))?);
    Ok(timer.map(|timer| units::read(&timer, &service.unwrap_or_default())))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimerState {
    Running,
    EndsAtLogout,
    Stopped,
}

/// Returns `None` if this user has no readable timer for the cluster of this inventory.
pub(crate) fn timer_state(session: &Session, cluster: &ClusterName) -> Option<TimerState> {
    let units = Units::from_arg(session, &UnitsArg { units: None }).ok()?;
    let inventory = absolute_text(session.store.dir()).ok()?;
    read_unit_files(&units, cluster).ok()?.filter(|written| units::uses_inventory(written, &inventory))?;
    Some(if !units.keeps_running(&units::timer_name(cluster)) {
        TimerState::Stopped
    } else if units.ends_at_logout() {
        TimerState::EndsAtLogout
    } else {
        TimerState::Running
    })
}

async fn install_schedule(session: &Session, args: &ScheduleArgs) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    cluster_id(session, "schedule", &cluster)?;
    let every = args.every.clone().unwrap_or_default();
    check_time(&every)?;
    let units = Units::from_arg(session, &args.units)?;
    let inventory = absolute_text(session.store.dir())?;
    if let Some(other) =
        read_unit_files(&units, &cluster)?.filter(|written| !units::uses_inventory(written, &inventory))
    {
        let message = format!(
            "there is a schedule for a cluster {cluster} of another inventory: {}",
            other.environment
        );
        let next = format!(
            "run this as another user or on another machine; or, to end the backups of that cluster: backup \
             schedule remove -n {cluster}"
        );
        return Err(CommandError::unchanged(&codes::SCHEDULE, message).next(next));
    }
    let commands = timer_commands(session, args, &cluster)?;
    let schedule = Schedule {
        cluster: &cluster,
        every: &every,
        inventory: &inventory,
        commands: &commands,
        is_of_system: units.is_of_system,
    };
    let (timer, service) = (units::timer_name(&cluster), units::service_name(&cluster));
    for (name, text) in [(&timer, schedule.timer()), (&service, schedule.service())] {
        session.ui.say(&format!("{}:\n{text}", units.path(name).display()));
    }
    let recipients = recipients_of_cluster(session, &cluster, &args.how).unwrap_or_default();
    require_encryption_choice(session, &cluster, &args.how, &recipients)?;
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm("Apply?")?;
    let (place, text) = (location(session, args.how.to.as_ref())?, schedule.service());
    let create =
        [backup_command_line("create", &cluster)?, args.how.as_options(session)?, vec!["--yes".into()]]
            .concat();
    let trial = Trial { cluster: &cluster, place: &place, service: &service, text: &text, create };
    trial.run(session, &units).await?;
    // Write the timer last, so that it never starts a service that does not exist.
    units.write(&[(&service, text), (&timer, schedule.timer())])?;
    if !units.is_enabled {
        session.ui.say(&format!("{timer} and {service} are written, but not enabled"));
        return Ok(());
    }
    units.enable(&timer)?;
    session.ui.say(&format!("{timer} is enabled: {every}"));
    Ok(())
}

/// Returns the commands that the timer runs: `backup create`, then `backup prune` if there is a `--keep`
/// option.
fn timer_commands(
    session: &Session,
    args: &ScheduleArgs,
    cluster: &ClusterName,
) -> Result<Vec<Vec<String>>, CommandError> {
    let mut create = backup_command_line("create", cluster)?;
    let place = args.how.to.as_ref().map(|to| location_text(&location(session, Some(to))?)).transpose()?;
    create.extend(args.how.as_options(session)?);
    create.extend(["--retries".into(), RETRIES.to_string(), "--yes".into()]);
    let rules = args.keep.rules();
    if rules == Rules::default() && args.keep.keep_window.is_some() {
        let message = "backup schedule: --keep-window needs a rule for the backups themselves";
        let advice = remedy::set("--keep-daily", 7, "add --keep-daily 7");
        return Err(CommandError::unchanged(&codes::USAGE, message).next(advice));
    }
    if rules == Rules::default() {
        return Ok(vec![create]);
    }
    let mut prune = backup_command_line("prune", cluster)?;
    if let Some(place) = place {
        prune.extend(["--from".into(), place]);
    }
    for (option, count) in [
        ("--keep-last", rules.last),
        ("--keep-hourly", rules.hourly),
        ("--keep-daily", rules.daily),
        ("--keep-weekly", rules.weekly),
        ("--keep-monthly", rules.monthly),
    ] {
        if count > 0 {
            prune.extend([option.into(), count.to_string()]);
        }
    }
    if let Some(window) = args.keep.keep_window {
        prune.extend(["--keep-window".into(), format!("{}s", window.as_secs())]);
    }
    prune.extend(["--confirm".into(), prune::CONFIRM.into()]);
    Ok(vec![create, prune])
}

/// Validates the calendar expression with `systemd-analyze`. Accepts anything if that program cannot be run.
fn check_time(every: &str) -> Result<(), CommandError> {
    let Ok(output) = Process::new("systemd-analyze").args(["calendar", "--", every]).output() else {
        return Ok(());
    };
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let message = format!("'{every}' is not a calendar time of systemd");
    Err(CommandError::usage(message).cause(reason).next("daily, hourly, weekly, or see: man systemd.time"))
}

/// One line of `backup schedule list`.
#[derive(Serialize)]
struct ScheduleRow {
    cluster: String,
    every: String,
    commands: Vec<String>,
    environment: String,
    unit: String,
}

fn list(session: &Session, units: &Units) -> Result<(), CommandError> {
    let names = match fs::read_dir(&units.directory) {
        Ok(entries) => entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(file_error("read", &units.directory, &error)),
    };
    let mut clusters: Vec<ClusterName> =
        names.iter().filter_map(|name: &String| units::cluster_of(name)).collect();
    clusters.order();
    let mut listing = Listing::new(&["cluster", "every", "commands"]);
    for cluster in clusters {
        let Some(UnitFiles { every, environment, commands }) = read_unit_files(units, &cluster)? else {
            continue;
        };
        let row = vec![cluster.to_string(), every.clone(), commands.join("; ")];
        let unit = units.path(&units::timer_name(&cluster)).display().to_string();
        listing.push(row, ScheduleRow { cluster: cluster.to_string(), every, commands, environment, unit });
    }
    session.show(Format::Table, &listing);
    Ok(())
}

fn remove(session: &Session, units: &Units, cluster: &ClusterName) -> Result<(), CommandError> {
    let Some(written) = read_unit_files(units, cluster)? else {
        let message = format!("there is no schedule for {cluster}");
        return Err(CommandError::unchanged(&codes::UNKNOWN_NAME, message).next("backup schedule list"));
    };
    let timer = units::timer_name(cluster);
    session.ui.say(&format!("removes {timer} from {}; backups stay", units.directory.display()));
    let is_own = units::uses_inventory(&written, &absolute_text(session.store.dir())?);
    if !is_own {
        let owner_environment = &written.environment;
        session.ui.warn(&format!(
            "this schedule backs up the cluster {cluster} of another inventory: {owner_environment}"
        ));
    }
    if session.settings.dry_run {
        return Ok(());
    }
    if is_own {
        session.confirm("Apply?")?;
    } else {
        session.confirm_word("That cluster gets no more backups.", cluster.as_str())?;
    }
    units.remove(&[&timer, &units::service_name(cluster)])?;
    session.ui.say(&format!("the schedule for {cluster} is removed"));
    Ok(())
}
