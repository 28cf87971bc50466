//! Installs and removes the systemd units of `backup schedule` and `backup follow` on this machine.

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::{fs, io};

use dkc_base::ordering::Order;
use dkc_platform::durable_file;

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::observe::playground;
use crate::interrupt::Interrupt;

const UNIT_MODE: u32 = 0o644;
/// Directory of system units.
const SYSTEM_UNITS: &str = "/etc/systemd/system";
/// Directory of user units, relative to the user's configuration directory.
const USER_UNITS: &str = "systemd/user";
/// logind keeps a file here for each user whose services run without a login.
const LINGERING_USERS: &str = "/var/lib/systemd/linger";

// The `--units` option of the commands that install units.
#[derive(Debug, Clone, clap::Args)]
pub struct UnitsArg {
    /// Directory of the units, which are only written there, not enabled (default: systemd's own)
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub units: Option<PathBuf>,
}

/// The directory of the unit files, and the systemd instance (system or user) that reads it.
#[derive(Clone)]
pub(crate) struct Units {
    pub directory: PathBuf,
    pub is_of_system: bool,
    /// Whether dkc calls `systemctl`. False with `--units`, and in a playground.
    pub is_enabled: bool,
}

impl Units {
    pub(crate) fn from_arg(session: &Session, arg: &UnitsArg) -> Result<Units, CommandError> {
        let is_of_system = nix::unistd::geteuid().is_root();
        // An enabled unit would outlive a playground, and could replace the unit of a real cluster.
        let in_playground = || Some(playground::find(&session.inventory().ok()?)?.1.join("units"));
        let chosen = arg.units.clone().or_else(in_playground);
        let directory = match (&chosen, is_of_system) {
            (Some(directory), _) => directory.clone(),
            (None, true) => SYSTEM_UNITS.into(),
            (None, false) => match (std::env::var_os("XDG_CONFIG_HOME"), std::env::var_os("HOME")) {
                (Some(config), _) => PathBuf::from(config).join(USER_UNITS),
                (None, Some(home)) => PathBuf::from(home).join(".config").join(USER_UNITS),
                (None, None) => {
                    return Err(CommandError::new(
                        &codes::SCHEDULE,
                        "$HOME is not set, but user units need it",
                    ));
                }
            },
        };
        Ok(Units { directory, is_of_system, is_enabled: chosen.is_none() })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Reads a unit file. Returns `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>, CommandError> {
        let path = self.path(name);
        durable_file::if_exists(fs::read_to_string(&path)).map_err(|error| file_error("read", &path, &error))
    }

    /// Reads the operator's additions to a unit, in the order in which systemd applies them.
    pub(super) fn drop_ins(&self, name: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(&format!("{name}.d"))).into_iter().flatten().flatten();
        let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
        paths.retain(|path| path.extension().is_some_and(|ending| ending == "conf"));
        paths.order();
        paths.iter().filter_map(|path| fs::read_to_string(path).ok()).collect()
    }

    /// Returns the directory that `%E` means in an enabled unit.
    pub(super) fn configuration_directory(&self) -> &Path {
        self.directory.ancestors().nth(2).unwrap_or(&self.directory)
    }

    /// Returns whether systemd stops these units when their user logs out.
    pub(super) fn ends_at_logout(&self) -> bool {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
        !self.is_of_system && user.is_some_and(|user| !Path::new(LINGERING_USERS).join(user.name).exists())
    }

    /// Writes a service of `Type=oneshot`, runs it until its end or Ctrl-C, and removes it.
    pub(super) async fn run_once(
        &self,
        name: &str,
        text: String,
        interrupt: &Interrupt,
    ) -> Result<(), CommandError> {
        self.write(&[(name, text)])?;
        let mut outcome = self.systemctl(&["daemon-reload"]);
        if outcome.is_ok() {
            let (units, name) = (self.clone(), name.to_owned());
            // A killed shell may have left the service running with other settings.
            let running = tokio::task::spawn_blocking(move || units.systemctl(&["restart", &name]));
            outcome = interrupt.until_ctrl_c(running).await.and_then(|joined| {
                joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
            });
        }
        // A failure of the cleanup must not hide the outcome, and nothing starts a leftover unit.
        let _ = self.remove(&[name]);
        let _ = self.systemctl(&["reset-failed", name]);
        outcome
    }

    /// Writes the unit files in this order.
    pub(crate) fn write(&self, files: &[(&str, String)]) -> Result<(), CommandError> {
        fs::create_dir_all(&self.directory).map_err(|error| file_error("create", &self.directory, &error))?;
        files.iter().try_for_each(|(name, text)| {
            let path = self.path(name);
            durable_file::replace(&path, text.as_bytes(), UNIT_MODE)
                .map_err(|error| file_error("write", &path, &error))
        })
    }

    /// Enables a unit. It is restarted, because a running unit would keep its old settings.
    pub(crate) fn enable(&self, name: &str) -> Result<(), CommandError> {
        let commands = [&["daemon-reload"][..], &["enable", name], &["restart", name]];
        commands.iter().try_for_each(|args| self.systemctl(args)).map_err(|error| {
            error.now("the units are written, but not enabled").next(format!("systemctl enable --now {name}"))
        })
    }

    /// Disables the first unit, and removes the files of all.
    pub(crate) fn remove(&self, names: &[&str]) -> Result<(), CommandError> {
        let disabled = if self.is_enabled { self.systemctl(&["disable", "--now", names[0]]) } else { Ok(()) };
        for path in names.iter().map(|name| self.path(name)) {
            durable_file::if_exists(fs::remove_file(&path))
                .map_err(|error| file_error("remove", &path, &error))?;
        }
        let reload = || if self.is_enabled { self.systemctl(&["daemon-reload"]) } else { Ok(()) };
        disabled.and_then(|()| reload()).map_err(|error| error.now("the units are removed"))
    }

    /// Returns whether a unit is active now, and enabled for the next boot.
    pub(super) fn keeps_running(&self, name: &str) -> bool {
        self.is_enabled
            && ["is-enabled", "is-active"].into_iter().all(|query| self.systemctl(&[query, name]).is_ok())
    }

    fn systemctl(&self, args: &[&str]) -> Result<(), CommandError> {
        let args: Vec<&str> = if self.is_of_system { Vec::new() } else { vec!["--user"] }
            .into_iter()
            .chain(args.iter().copied())
            .collect();
        let line = format!("systemctl {}", args.join(" "));
        let reason = match Process::new("systemctl").args(&args).output() {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        Err(CommandError::new(&codes::SCHEDULE, format!("{line} failed")).cause(reason))
    }
}

pub(crate) fn file_error(action: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::new(&codes::SCHEDULE, format!("cannot {action} {}: {error}", path.display()))
}
