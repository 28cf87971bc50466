//! Turns the variables of a host into its settings.

use dkc_base::ids::HostAddress;

use crate::execution::new_hosts::destination::{HostSettings, key_path};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setting {
    User,
    SshPort,
    SshKey,
    SshAddress,
    Address,
    Zone,
    DataDir,
    Connection,
    SshArguments,
}

/// The options of ssh that change neither the machine nor the login, so that dkc can do without them.
const HARMLESS_SSH_OPTIONS: &str = "-c -o stricthostkeychecking userknownhostsfile controlmaster controlpersist \
    controlpath serveraliveinterval serveralivecountmax forwardagent identitiesonly connecttimeout loglevel";

/// Each setting with its explicit names, of which later ones take precedence as in Ansible. The last name
/// does not count in an inventory, where it is meant for a playbook.
const NAMES: &[(Setting, &[&str], Option<&str>)] = &[
    (Setting::User, &["ansible_user", "ansible_ssh_user", "ssh_user", "dkc_user"], Some("user")),
    (Setting::SshPort, &["ansible_port", "ansible_ssh_port", "ssh_port"], Some("port")),
    (Setting::SshKey, &["ansible_private_key_file", "ansible_ssh_private_key_file", "ssh_key"], None),
    (Setting::SshAddress, &["ansible_host", "ansible_ssh_host", "ssh_address"], None),
    (Setting::Address, &["dkc_address"], Some("address")),
    (Setting::Zone, &["zone", "dkc_zone"], None),
    (Setting::DataDir, &["dkc_data_dir"], Some("data_dir")),
    (Setting::Connection, &["ansible_connection"], None),
    (Setting::SshArguments, &["ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args"], None),
];

/// Returns the variables that can only mean one of dkc's settings.
pub(crate) fn explicit_names() -> impl Iterator<Item = &'static str> {
    NAMES.iter().flat_map(|(_, names, _)| *names).copied()
}

#[derive(Debug, Clone)]
pub(crate) struct Variable {
    pub name: String,
    pub value: String,
    /// Where it is defined, such as `line 3`.
    pub place: String,
}

impl Variable {
    pub(crate) fn new(name: &str, value: &str, place: &str) -> Variable {
        let name = name.trim().to_lowercase().replace('-', "_");
        Variable { name, value: value.trim().into(), place: place.into() }
    }

    fn setting(&self) -> Option<Setting> {
        let name = self.name.as_str();
        NAMES.iter().find(|(_, names, short)| names.contains(&name) || *short == Some(name)).map(|it| it.0)
    }

    pub(crate) fn is_known(&self) -> bool {
        self.setting().is_some()
    }
}

/// Applies the variables, of which later ones override earlier ones.
pub(crate) fn apply(settings: &mut HostSettings, variables: &[Variable]) -> Result<(), String> {
    for (setting, variable) in variables.iter().filter_map(|variable| Some((variable.setting()?, variable))) {
        set(settings, setting, variable).map_err(|cause| format!("{}: {cause}", variable.place))?;
    }
    Ok(())
}

fn is_harmless(argument: &str) -> bool {
    let option = argument.split('=').next().unwrap_or(argument).trim_matches(['"', '\'']);
    let option = option.strip_prefix("-o").filter(|name| !name.is_empty()).unwrap_or(option);
    argument != "-c" && crate::words::spellings::has(HARMLESS_SSH_OPTIONS, &option.to_lowercase())
}

fn set(settings: &mut HostSettings, setting: Setting, variable: &Variable) -> Result<(), String> {
    let Variable { name, value, .. } = variable;
    let address = || value.parse::<HostAddress>().map_err(|error| error.to_string());
    match setting {
        Setting::SshArguments if !value.split_whitespace().all(is_harmless) => {
            return Err(format!("dkc does not use {name}; move those options to ~/.ssh/config"));
        }
        Setting::SshArguments => {}
        _ if value.contains("{{") || value.contains("{%") => {
            return Err(format!("{name} is a template, which only Ansible can fill"));
        }
        Setting::Connection if ["ssh", "smart", "paramiko"].iter().any(|kind| value.contains(kind)) => {}
        Setting::Connection => return Err(format!("{name} is {value}, but dkc reaches hosts over SSH")),
        Setting::User => settings.user = Some(value.clone()),
        Setting::SshPort => {
            let port = value.parse().ok().filter(|port| *port > 0);
            settings.ssh_port = Some(port.ok_or_else(|| format!("'{value}' is not a port"))?);
        }
        Setting::SshKey => settings.ssh_key = Some(key_path(value)?),
        Setting::SshAddress => settings.ssh_address = Some(address()?),
        Setting::Address => settings.address = Some(address()?),
        Setting::Zone => settings.zone = Some(value.clone()),
        Setting::DataDir => settings.data_dir = Some(value.clone()),
    }
    Ok(())
}
