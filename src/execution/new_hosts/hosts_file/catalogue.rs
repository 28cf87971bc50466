//! Holds the hosts of a file with their variables.

use std::collections::BTreeMap;

use super::settings::{self, Variable};
use crate::execution::new_hosts::destination::Destination;
use crate::words::host_range;

const HOSTS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Catalogue {
    /// In the order of the file.
    hosts: Vec<Host>,
    positions: BTreeMap<String, usize>,
}

#[derive(Debug)]
struct Host {
    word: String,
    /// Where the host first appears, such as `line 3`.
    place: String,
    variables: Vec<Variable>,
}

impl Catalogue {
    pub(crate) fn has_host(&self, word: &str) -> bool {
        self.positions.contains_key(word)
    }

    /// Adds a host or a range of hosts. A host may appear several times.
    pub(crate) fn add(&mut self, word: &str, variables: &[Variable], place: &str) -> Result<(), String> {
        for word in host_range::expand(&[word.to_owned()]).map_err(|error| error.what.clone())? {
            let at = *self.positions.entry(word.clone()).or_insert(self.hosts.len());
            if at == HOSTS_MAX {
                return Err(format!("the file has more than {HOSTS_MAX} hosts"));
            } else if at == self.hosts.len() {
                self.hosts.push(Host { word, place: place.into(), variables: Vec::new() });
            }
            let own = &mut self.hosts[at];
            for variable in variables {
                match own.variables.iter().find(|earlier| earlier.name == variable.name) {
                    Some(earlier) if earlier.value != variable.value => {
                        return Err(format!(
                            "{} has another {} in {}",
                            own.word, earlier.name, earlier.place
                        ));
                    }
                    Some(_) => {}
                    None => own.variables.push(variable.clone()),
                }
            }
        }
        Ok(())
    }

    pub(crate) fn destinations(self) -> Result<Vec<Destination>, String> {
        if self.hosts.is_empty() {
            return Err("the file names no host".into());
        }
        let destination = |host: Host| {
            let mut found: Destination =
                host.word.parse().map_err(|cause| format!("{}: {cause}", host.place))?;
            settings::apply(&mut found.settings, &host.variables)?;
            Ok(found)
        };
        self.hosts.into_iter().map(destination).collect()
    }
}
