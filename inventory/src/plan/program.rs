//! The program that a plan brings to hosts: one build for each architecture.

use dkc_core::ids::HostAddress;

use super::{HostAction, Refusal};
use crate::observed::{HostFacts, Obstacle};

/// A build, and those of the same release for other architectures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Program {
    /// The first 16 hex digits of its SHA-256.
    pub digest: String,
    /// Of the executable.
    pub bytes: u64,
    /// As printed by `uname -m`.
    pub architecture: String,
    /// The oldest glibc that it runs with, as in `(2, 34)`; `None` if it is linked statically.
    pub glibc: Option<(u32, u32)>,
    /// On the operator's machine; `None` for the program that carries the plan out.
    pub file: Option<String>,
    /// For other architectures.
    pub others: Vec<Program>,
}

impl Program {
    /// The build for a host; without one, `refusal` says so.
    pub(crate) fn for_host(&self, facts: &HostFacts) -> &Program {
        self.others.iter().find(|other| other.architecture == facts.architecture).unwrap_or(self)
    }

    /// There, and whole: a power cut may have left less of it.
    pub(super) fn is_on(&self, facts: &HostFacts) -> bool {
        let build = self.for_host(facts);
        facts.programs.get(&build.digest) == Some(&build.bytes)
    }

    pub(super) fn upload(&self, facts: &HostFacts) -> HostAction {
        let Program { digest, bytes, file, .. } = self.for_host(facts);
        HostAction::UploadProgram {
            root: facts.root.clone(),
            digest: digest.clone(),
            bytes: *bytes,
            from: file.clone(),
        }
    }

    /// Why it would not run on a host.
    pub(crate) fn refusal(&self, host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
        let (build, host) = (self.for_host(facts), host.clone());
        if build.architecture != facts.architecture {
            return Some(refuse_architecture(&host, &facts.architecture, &build.architecture));
        }
        let (why, next) = if facts.root_is_noexec {
            (
                format!("{} is mounted with noexec", facts.root),
                format!("modify host --data-dir /another/directory {host}"),
            )
        } else {
            let (major, minor) = build.glibc.filter(|needed| glibc_of(&facts.libc) < Some(*needed))?;
            (
                format!("it needs glibc {major}.{minor}, and the host has {}", facts.libc),
                "use a package of dkc, or build it where the static C library (glibc-static) is installed"
                    .into(),
            )
        };
        Some(refuse_cannot_run(&host, &why, &next))
    }
}

/// What the scripts of a deploy call, and the host lacks.
pub(crate) fn missing_tools(host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
    let tools = facts.obstacles.iter().filter_map(|obstacle| match obstacle {
        Obstacle::NoTool(tool) => Some(tool.as_str()),
        _ => None,
    });
    let tools = tools.collect::<Vec<_>>().join(", ");
    (!tools.is_empty()).then(|| {
        Refusal::new("DKC-E0422", format!("{host} lacks tools that dkc needs: {tools}"))
            .advise([format!("install {tools} on {host}")])
    })
}

/// From `ldd (GNU libc) 2.28`; musl ends its first line with the architecture.
fn glibc_of(ldd: &str) -> Option<(u32, u32)> {
    let mut numbers = ldd.rsplit(' ').next()?.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

fn refuse_architecture(host: &HostAddress, is: &str, wanted: &str) -> Refusal {
    Refusal::new("DKC-E0422", format!("{host} is {is}, but this program was built for {wanted}"))
        .advise([format!("put the same release for {is} beside the program, as dkc-{is}")])
}

fn refuse_cannot_run(host: &HostAddress, why: &str, next: &str) -> Refusal {
    Refusal::new("DKC-E0422", format!("{host} cannot run the program: {why}")).advise([next.to_owned()])
}
