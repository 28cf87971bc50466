//! Chooses the number of a node's worker threads: from its parameter, the environment or the processors.

use dkc_cluster::config::sizing::{server_threads, slave_threads};
use dkc_cluster::config::{Role, THREADS_MAX};
use dkc_platform::host::cores;

/// Supplies the number for every node that has no parameter for it.
pub const THREADS_VARIABLE: &str = "DKC_WORKER_THREADS";

/// Returns the number of threads for a node of this role, unless it is `chosen`.
pub(crate) fn count(role: &Role, chosen: Option<usize>) -> Result<usize, String> {
    let automatic = match role {
        Role::Server(_) => server_threads(cores()),
        Role::Slave(_) => slave_threads(cores()),
    };
    let variable = std::env::var_os(THREADS_VARIABLE).unwrap_or_default();
    choose(chosen, variable.to_string_lossy().trim(), automatic)
}

fn choose(chosen: Option<usize>, variable: &str, automatic: usize) -> Result<usize, String> {
    match (chosen, variable.parse()) {
        (Some(count), _) | (None, Ok(count @ 1..=THREADS_MAX)) => Ok(count),
        _ if ["", "0"].contains(&variable) => Ok(automatic),
        _ => Err(format!("{THREADS_VARIABLE} is a number from 0 to {THREADS_MAX}, not {variable}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameter_wins_over_the_variable_and_the_variable_over_the_processors() {
        assert_eq!(choose(Some(5), "2", 7), Ok(5));
        let counts = ["2", "", "0", "many", "1025"].map(|variable| choose(None, variable, 7).ok());
        assert_eq!(counts, [Some(2), Some(7), Some(7), None, None]);
    }
}
