//! The systemd units of a schedule, as text. What a schedule is can be read back from them: they are the only
//! place where it is kept.

use std::fmt::Write as _;

use dkc_core::ids::ClusterName;

const BEGIN: &str = "dkc-backup-";
const TIMER: &str = ".timer";
const SERVICE: &str = ".service";
const EVERY: &str = "OnCalendar=";
const COMMAND: &str = "ExecStart=";
const ENVIRONMENT: &str = "Environment=";

pub fn timer_name(cluster: &ClusterName) -> String {
    format!("{BEGIN}{cluster}{TIMER}")
}

pub fn service_name(cluster: &ClusterName) -> String {
    format!("{BEGIN}{cluster}{SERVICE}")
}

/// Whose schedule a file is, by its name.
pub fn cluster_of(timer: &str) -> Option<ClusterName> {
    timer.strip_prefix(BEGIN)?.strip_suffix(TIMER)?.parse().ok()
}

pub struct Schedule<'a> {
    pub cluster: &'a ClusterName,
    /// systemd's `OnCalendar`.
    pub every: &'a str,
    pub inventory: &'a str,
    /// Each with its program; one runs when the one before has succeeded.
    pub commands: &'a [Vec<String>],
    /// For all of the machine, not of one user.
    pub is_of_system: bool,
}

impl Schedule<'_> {
    pub fn timer(&self) -> String {
        format!(
            "# Written by dkc. To change it: backup schedule -n {0} --every …; to remove it: backup schedule remove -n {0}\n\
             [Unit]\n\
             Description=Backups of the dkc cluster {0}\n\
             \n\
             [Timer]\n\
             {EVERY}{1}\n\
             # One that was missed while the machine was off is made up for.\n\
             Persistent=yes\n\
             \n\
             [Install]\n\
             WantedBy=timers.target\n",
            self.cluster, self.every
        )
    }

    pub fn service(&self) -> String {
        let Schedule { cluster, inventory, commands, .. } = self;
        // systemd gives a service of the system a home only with a user.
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
            environment(inventory)
        );
        for command in *commands {
            let words: Vec<String> = command.iter().map(|part| word(part, true)).collect();
            let _ = writeln!(text, "{COMMAND}{}", words.join(" "));
        }
        text.push_str(
            "# Like Ctrl-C, this stops the backup at the next safe point.\n\
             KillSignal=SIGINT\n\
             NoNewPrivileges=yes\n",
        );
        text
    }
}

fn environment(inventory: &str) -> String {
    word(&format!("DKC_INVENTORY={inventory}"), false)
}

/// A word as systemd reads it back.
fn word(text: &str, is_of_command: bool) -> String {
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

/// What a schedule's files say.
#[derive(Debug, PartialEq, Eq)]
pub struct UnitFiles {
    pub every: String,
    /// `DKC_INVENTORY=…`, as in the file.
    pub environment: String,
    pub commands: Vec<String>,
}

pub fn read(timer: &str, service: &str) -> UnitFiles {
    let all = |text: &str, key: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.strip_prefix(key)).map(str::to_owned).collect()
    };
    UnitFiles {
        every: all(timer, EVERY).join(", "),
        environment: all(service, ENVIRONMENT).join(" "),
        commands: all(service, COMMAND),
    }
}

/// Whether the service is one of this inventory.
pub fn is_of(written: &UnitFiles, inventory: &str) -> bool {
    written.environment == environment(inventory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_read_back_as_it_was_written() {
        let cluster: ClusterName = "c0".parse().unwrap();
        let command = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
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
        assert!(is_of(&written, inventory) && !is_of(&written, "/home/other"));
        assert_eq!(
            written.commands,
            [
                "/usr/bin/dkc backup create --to \"/mnt/my $$backups 100%%\"",
                "/usr/bin/dkc backup prune --keep-last 7"
            ]
        );
        assert!(!schedule.service().contains("User="));
        assert!(Schedule { is_of_system: true, ..schedule }.service().contains("User=root\n"));
        assert_eq!(word("a\nb\\", true), "\"a\\x0ab\\\\\"");
        assert!(!schedule.service().contains("Restart"), "systemd 239 refuses it with Type=oneshot");
        assert_eq!(word("", true), "\"\"");
    }

    #[test]
    fn the_name_of_a_timer_says_whose_it_is() {
        let cluster: ClusterName = "c0".parse().unwrap();
        assert_eq!(cluster_of(&timer_name(&cluster)), Some(cluster.clone()));
        for other in [service_name(&cluster), "dkc-backup-.timer".into(), "other.timer".into()] {
            assert_eq!(cluster_of(&other), None, "{other}");
        }
    }
}
