//! Renders and parses the systemd units of a backup schedule. The unit files are the only record of a
//! schedule.

use std::fmt::Write as _;

use dkc_base::ids::ClusterName;

const UNIT_PREFIX: &str = "dkc-backup-";
const TIMER: &str = ".timer";
const SERVICE: &str = ".service";
const EVERY: &str = "OnCalendar=";
const COMMAND: &str = "ExecStart=";
const ENVIRONMENT: &str = "Environment=";

pub(crate) fn timer_name(cluster: &ClusterName) -> String {
    format!("{UNIT_PREFIX}{cluster}{TIMER}")
}

pub(crate) fn service_name(cluster: &ClusterName) -> String {
    format!("{UNIT_PREFIX}{cluster}{SERVICE}")
}

/// Returns the cluster that a timer's file name refers to, or `None` for any other file.
pub(crate) fn cluster_of(timer: &str) -> Option<ClusterName> {
    timer.strip_prefix(UNIT_PREFIX)?.strip_suffix(TIMER)?.parse().ok()
}

pub(crate) struct Schedule<'a> {
    pub cluster: &'a ClusterName,
    /// systemd's `OnCalendar`.
    pub every: &'a str,
    pub inventory: &'a str,
    /// The commands, each starting with the program's path. Each runs only if the previous one succeeded.
    pub commands: &'a [Vec<String>],
    /// True for system units, false for user units.
    pub is_of_system: bool,
}

impl Schedule<'_> {
    pub(crate) fn timer(&self) -> String {
        format!(
            "# Written by dkc. To change it: backup schedule -n {0} --every …; to remove it: backup schedule remove -n {0}\n\
             [Unit]\n\
             Description=Backups of the dkc cluster {0}\n\
             \n\
             [Timer]\n\
             {EVERY}{1}\n\
             # A backup that was missed while the machine was off runs later.\n\
             Persistent=yes\n\
             \n\
             [Install]\n\
             WantedBy=timers.target\n",
            self.cluster, self.every
        )
    }

    pub(crate) fn service(&self) -> String {
        let Schedule { cluster, inventory, commands, .. } = self;
        // systemd sets `$HOME` for a system service only if the unit names a user.
        let user = if self.is_of_system { "User=root\n" } else { "" };
        let mut text = format!(
            "# Written by dkc, for {}\n\
             [Unit]\n\
             Description=Backup of the dkc cluster {cluster}\n\
             After=network-online.target\n\
             Wants=network-online.target\n\
             \n\
             [Service]\n\
             Type=oneshot\n\
             {user}\
             {ENVIRONMENT}{}\n\
             # Variables of an S3 server, if backups go there.\n\
             EnvironmentFile=-%E/dkc/backup-{cluster}.env\n",
            timer_name(cluster),
            inventory_variable(inventory)
        );
        for command in *commands {
            let args: Vec<String> = command.iter().map(|part| quote_word(part, true)).collect();
            let _ = writeln!(text, "{COMMAND}{}", args.join(" "));
        }
        text.push_str(
            "# Like Ctrl-C, this stops the backup at the next safe point.\n\
             KillSignal=SIGINT\n\
             NoNewPrivileges=yes\n",
        );
        text
    }
}

/// Renders the service that keeps `backup follow` running.
pub(crate) fn follow_service(
    cluster: &ClusterName,
    inventory: &str,
    command: &[String],
    is_of_system: bool,
) -> String {
    let (user, target) = if is_of_system { ("User=root\n", "multi-user") } else { ("", "default") };
    let args: Vec<String> = command.iter().map(|part| quote_word(part, true)).collect();
    format!(
        "# Written by dkc. To remove it: backup follow -n {cluster} --uninstall\n\
         [Unit]\n\
         Description=Continuous backup of the dkc cluster {cluster}\n\
         After=network-online.target\n\
         Wants=network-online.target\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         {user}\
         {ENVIRONMENT}{}\n\
         # Variables of an S3 server, if backups go there.\n\
         EnvironmentFile=-%E/dkc/backup-{cluster}.env\n\
         {COMMAND}{}\n\
         Restart=always\n\
         RestartSec=5\n\
         # Like Ctrl-C, this stores the last changes first.\n\
         KillSignal=SIGINT\n\
         NoNewPrivileges=yes\n\
         \n\
         [Install]\n\
         WantedBy={target}.target\n",
        inventory_variable(inventory),
        args.join(" ")
    )
}

/// Renders a copy of a service and its drop-ins that runs `command` once, instead of its own commands.
pub(super) fn trial_service(service: &str, drop_ins: &[String], command: &[String]) -> String {
    let args: Vec<String> = command.iter().map(|part| quote_word(part, true)).collect();
    format!(
        "{service}{}\n\
         [Service]\n\
         Type=oneshot\n\
         Restart=no\n\
         {COMMAND}\n\
         {COMMAND}{}\n",
        drop_ins.join("\n"),
        args.join(" ")
    )
}

fn inventory_variable(inventory: &str) -> String {
    quote_word(&format!("DKC_INVENTORY={inventory}"), false)
}

/// Quotes a word for a unit file. `$` is escaped only in commands, where systemd would expand it.
fn quote_word(text: &str, is_of_command: bool) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:@,+=".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    let mut quoted = String::from("\"");
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            '%' => quoted.push_str("%%"),
            '$' if is_of_command => quoted.push_str("$$"),
            letter if letter.is_ascii_control() => {
                let _ = write!(quoted, "\\x{:02x}", u32::from(letter));
            }
            letter => quoted.push(letter),
        }
    }
    quoted + "\""
}

/// The settings read back from a schedule's unit files.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnitFiles {
    pub every: String,
    /// `DKC_INVENTORY=…`, as in the file.
    pub environment: String,
    pub commands: Vec<String>,
}

pub(crate) fn read(timer: &str, service: &str) -> UnitFiles {
    let all = |text: &str, key: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.strip_prefix(key)).map(str::to_owned).collect()
    };
    UnitFiles {
        every: all(timer, EVERY).join(", "),
        environment: all(service, ENVIRONMENT).join(" "),
        commands: all(service, COMMAND),
    }
}

/// Returns whether the service uses the inventory in the directory `inventory`.
pub(crate) fn uses_inventory(written: &UnitFiles, inventory: &str) -> bool {
    written.environment == inventory_variable(inventory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_read_back_as_it_was_written() {
        let cluster: ClusterName = "c0".parse().unwrap();
        let command = |args: &[&str]| args.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
        let commands = [
            command(&["/usr/bin/dkc", "backup", "create", "--to", "/mnt/my $backups 100%"]),
            command(&["/usr/bin/dkc", "backup", "prune", "--keep-last", "7"]),
        ];
        let inventory = "/home/o'neil/the \"inventory\"";
        let schedule = Schedule {
            cluster: &cluster,
            every: "daily",
            inventory,
            commands: &commands,
            is_of_system: false,
        };
        let written = read(&schedule.timer(), &schedule.service());
        assert_eq!(written.every, "daily");
        assert!(uses_inventory(&written, inventory) && !uses_inventory(&written, "/home/other"));
        assert_eq!(
            written.commands,
            [
                "/usr/bin/dkc backup create --to \"/mnt/my $$backups 100%%\"",
                "/usr/bin/dkc backup prune --keep-last 7"
            ]
        );
        assert!(!schedule.service().contains("User="));
        assert!(Schedule { is_of_system: true, ..schedule }.service().contains("User=root\n"));
        assert_eq!(quote_word("a\nb\\", true), "\"a\\x0ab\\\\\"");
        assert!(!schedule.service().contains("Restart"), "systemd 239 refuses it with Type=oneshot");
        assert_eq!(quote_word("", true), "\"\"");
    }

    #[test]
    fn the_name_of_a_timer_identifies_its_cluster() {
        let cluster: ClusterName = "c0".parse().unwrap();
        assert_eq!(cluster_of(&timer_name(&cluster)), Some(cluster.clone()));
        for other in [service_name(&cluster), "dkc-backup-.timer".into(), "other.timer".into()] {
            assert_eq!(cluster_of(&other), None, "{other}");
        }
    }
}
