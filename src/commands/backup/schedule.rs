//! `backup schedule` installs a systemd timer on this machine that creates backups and deletes old ones. dkc
//! has no scheduler of its own. The timer runs the same commands that an operator would type, with the same
//! inventory and permissions.

mod units;

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::{fs, io};

use dkc_base::ids::ClusterName;
use dkc_platform::durable_file;
use serde::Serialize;

use self::units::{Schedule, UnitFiles};
use super::create::{EncryptTo, HowArgs};
use super::prune::{self, KeepArgs};
use super::{absolute_text, location, place_text, text_of};
use crate::archive::retention::Rules;
use crate::arguments::{NamedCluster, OfCluster};
use crate::error::{CommandError, codes};
use crate::session::Session;
use crate::ui::{Format, Listing};

const UNIT_MODE: u32 = 0o644;
/// With the default pause, the retries of an hourly backup end long before the next one is due.
const RETRIES: u32 = 3;
/// Directory of system units.
const SYSTEM_UNITS: &str = "/etc/systemd/system";
/// Directory of user units, relative to the user's configuration directory.
const USER_UNITS: &str = "systemd/user";

#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "For root these are system units. For other users they are user units, which run only while \
                  you are logged in unless you use loginctl enable-linger. Each backup is named after its \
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
    pub command: Option<Command>,
    #[command(flatten)]
    pub of: OfCluster,
    /// When: hourly, daily, weekly, or any OnCalendar of systemd
    #[arg(long, required = true, value_name = "TIME", value_parser = parse_every)]
    pub every: Option<String>,
    #[command(flatten)]
    pub how: HowArgs,
    #[command(flatten)]
    pub keep: KeepArgs,
    #[command(flatten)]
    pub units: UnitsArg,
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the schedules of this machine
    List {
        #[command(flatten)]
        units: UnitsArg,
    },
    /// Remove the schedule of a cluster; its backups stay
    Remove {
        #[command(flatten)]
        of: NamedCluster,
        #[command(flatten)]
        units: UnitsArg,
    },
}

// The `--units` option of all schedule commands.
#[derive(Debug, Clone, clap::Args)]
pub struct UnitsArg {
    /// Directory of the units, which are only written there, not enabled (default: systemd's own)
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub units: Option<PathBuf>,
}

impl ScheduleArgs {
    pub fn is_changing(&self) -> bool {
        !matches!(self.command, Some(Command::List { .. }))
    }
}

/// Checks only that the value is safe in one line of a unit file. [`check_time`] asks systemd whether it is a
/// valid time.
fn parse_every(word: &str) -> Result<String, String> {
    let is_sound = |letter: char| !letter.is_control() && letter != '%';
    if !word.trim().is_empty() && word.chars().all(is_sound) {
        Ok(word.trim().to_owned())
    } else {
        Err("hourly, daily, weekly or a time as systemd.time(7) has it, such as 'Mon..Fri 02:30'".into())
    }
}

pub fn run(session: &Session, args: ScheduleArgs) -> Result<(), CommandError> {
    match &args.command {
        Some(Command::List { units }) => list(session, &Units::of(units)?),
        Some(Command::Remove { of, units }) => remove(session, &Units::of(units)?, &of.name),
        None => write(session, &args),
    }
}

/// The directory of the unit files, and the systemd instance (system or user) that reads it.
struct Units {
    directory: PathBuf,
    is_of_system: bool,
    /// Whether dkc calls `systemctl`. False if the operator chose the directory with `--units`.
    is_enabled: bool,
}

impl Units {
    fn of(arg: &UnitsArg) -> Result<Units, CommandError> {
        let is_of_system = nix::unistd::geteuid().is_root();
        let directory = match (&arg.units, is_of_system) {
            (Some(directory), _) => directory.clone(),
            (None, true) => SYSTEM_UNITS.into(),
            (None, false) => match (std::env::var_os("XDG_CONFIG_HOME"), std::env::var_os("HOME")) {
                (Some(config), _) => PathBuf::from(config).join(USER_UNITS),
                (None, Some(home)) => PathBuf::from(home).join(".config").join(USER_UNITS),
                (None, None) => {
                    return Err(CommandError::new(
                        &codes::SCHEDULE,
                        "there is no $HOME for the units of a user",
                    ));
                }
            },
        };
        Ok(Units { directory, is_of_system, is_enabled: arg.units.is_none() })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Reads the cluster's unit files. Returns `None` if the cluster has no schedule.
    fn read(&self, cluster: &ClusterName) -> Result<Option<UnitFiles>, CommandError> {
        let text = |name: String| {
            let path = self.path(&name);
            match fs::read_to_string(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some).map_err(|error| failed("read", &path, &error)),
            }
        };
        let (timer, service) = (text(units::timer_name(cluster))?, text(units::service_name(cluster))?);
        Ok(timer.map(|timer| units::read(&timer, &service.unwrap_or_default())))
    }

    fn systemctl(&self, words: &[&str]) -> Result<(), CommandError> {
        let words: Vec<&str> = if self.is_of_system { Vec::new() } else { vec!["--user"] }
            .into_iter()
            .chain(words.iter().copied())
            .collect();
        let line = format!("systemctl {}", words.join(" "));
        let why = match Process::new("systemctl").args(&words).output() {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        Err(CommandError::new(&codes::SCHEDULE, format!("{line} failed")).cause(why))
    }
}

fn failed(what: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::new(&codes::SCHEDULE, format!("cannot {what} {}: {error}", path.display()))
}

fn write(session: &Session, args: &ScheduleArgs) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    if !session.inventory()?.clusters.contains_key(&cluster) {
        let what = format!("backup schedule: cluster {cluster} is not registered");
        return Err(CommandError::new(&codes::UNKNOWN_NAME, what)
            .now("nothing changed")
            .next("list cluster"));
    }
    let every = args.every.clone().unwrap_or_default();
    check_time(&every)?;
    let units = Units::of(&args.units)?;
    let inventory = absolute_text(session.store.dir())?;
    if let Some(other) = units.read(&cluster)?.filter(|written| !units::is_of(written, &inventory)) {
        let what = format!(
            "there is a schedule for a cluster {cluster} of another inventory: {}",
            other.environment
        );
        let next = format!("remove it first: backup schedule remove -n {cluster}");
        return Err(CommandError::new(&codes::SCHEDULE, what).now("nothing changed").next(next));
    }
    let commands = commands(session, args, &cluster)?;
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
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm("Apply?")?;
    fs::create_dir_all(&units.directory).map_err(|error| failed("create", &units.directory, &error))?;
    // Write the timer last, so that it never starts a service that does not exist.
    for (name, text) in [(&service, schedule.service()), (&timer, schedule.timer())] {
        let path = units.path(name);
        let written = durable_file::replace(&path, text.as_bytes(), UNIT_MODE);
        written.map_err(|error| failed("write", &path, &error))?;
    }
    if !units.is_enabled {
        session.ui.say(&format!("{timer} and {service} are written, but not enabled"));
        return Ok(());
    }
    // Without the restart, a running timer would keep its old schedule.
    let enabled = units
        .systemctl(&["daemon-reload"])
        .and_then(|()| units.systemctl(&["enable", &timer]))
        .and_then(|()| units.systemctl(&["restart", &timer]));
    enabled.map_err(|error| {
        error.now("the units are written, but not enabled").next(format!("systemctl enable --now {timer}"))
    })?;
    session.ui.say(&format!("{timer} is enabled: {every}"));
    Ok(())
}

/// Returns the commands that the timer runs: `backup create`, then `backup prune` if there is a `--keep`
/// option.
fn commands(
    session: &Session,
    args: &ScheduleArgs,
    cluster: &ClusterName,
) -> Result<Vec<Vec<String>>, CommandError> {
    let program = std::env::current_exe().map_err(|error| CommandError::bug(error.to_string()))?;
    let line = |verb: &str| -> Result<Vec<String>, CommandError> {
        let words = ["backup", verb, "-n", cluster.as_str()].map(str::to_owned);
        Ok([vec![text_of(&program)?], words.to_vec()].concat())
    };
    let mut create = line("create")?;
    let place = args.how.to.as_ref().map(|to| place_text(&location(session, Some(to))?)).transpose()?;
    if let Some(place) = &place {
        create.extend(["--to".into(), place.clone()]);
    }
    for recipient in &args.how.encrypt_to {
        let word = match recipient {
            EncryptTo::Recipient(recipient) => recipient.clone(),
            EncryptTo::File(path) => absolute_text(path)?,
        };
        create.extend(["--encrypt-to".into(), word]);
    }
    if args.how.unencrypted {
        create.push("--unencrypted".into());
    }
    if args.how.incremental {
        create.push("--incremental".into());
    }
    create.extend(["--retries".into(), RETRIES.to_string(), "--yes".into()]);
    let rules = args.keep.rules();
    if rules == Rules::default() {
        return Ok(vec![create]);
    }
    let mut prune = line("prune")?;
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
    let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let what = format!("'{every}' is not a calendar time of systemd");
    Err(CommandError::new(&codes::USAGE, what)
        .cause(why)
        .next("daily, hourly, weekly, or see: man systemd.time"))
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
        Err(error) => return Err(failed("read", &units.directory, &error)),
    };
    let mut clusters: Vec<ClusterName> =
        names.iter().filter_map(|name: &String| units::cluster_of(name)).collect();
    clusters.sort();
    let mut listing = Listing::new(&["cluster", "every", "commands"]);
    for cluster in clusters {
        let Some(UnitFiles { every, environment, commands }) = units.read(&cluster)? else { continue };
        let row = vec![cluster.to_string(), every.clone(), commands.join("; ")];
        let unit = units.path(&units::timer_name(&cluster)).display().to_string();
        listing.push(row, ScheduleRow { cluster: cluster.to_string(), every, commands, environment, unit });
    }
    session.show(Format::Table, &listing);
    Ok(())
}

fn remove(session: &Session, units: &Units, cluster: &ClusterName) -> Result<(), CommandError> {
    if units.read(cluster)?.is_none() {
        let what = format!("there is no schedule for {cluster}");
        return Err(CommandError::new(&codes::UNKNOWN_NAME, what)
            .now("nothing changed")
            .next("backup schedule list"));
    }
    let timer = units::timer_name(cluster);
    session.ui.say(&format!("removes {timer} from {}; backups stay", units.directory.display()));
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm("Apply?")?;
    let disabled = if units.is_enabled { units.systemctl(&["disable", "--now", &timer]) } else { Ok(()) };
    for name in [timer, units::service_name(cluster)] {
        let path = units.path(&name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed("remove", &path, &error));
            }
            _ => {}
        }
    }
    disabled.map_err(|error| error.now("the units are removed"))?;
    if units.is_enabled {
        units.systemctl(&["daemon-reload"]).map_err(|error| error.now("the units are removed"))?;
    }
    session.ui.say(&format!("the schedule for {cluster} is removed"));
    Ok(())
}
