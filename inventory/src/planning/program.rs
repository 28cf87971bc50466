//! Describes the dkc executable that a plan uploads to hosts, with one build for each architecture.

use dkc_base::ids::HostAddress;

use super::{HostAction, Refusal};
use crate::facts::observed::{HostFacts, Obstacle};
use crate::wording::error_ids;

/// A build of dkc, together with the builds of the same release for other architectures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Program {
    /// The first 16 hex digits of the executable's SHA-256.
    pub digest: String,
    /// The size of the executable in bytes.
    pub bytes: u64,
    /// The architecture, as printed by `uname -m`.
    pub architecture: String,
    /// The oldest glibc version that it supports, for example `(2, 34)`. `None` if it is linked statically.
    pub glibc: Option<(u32, u32)>,
    /// The executable's path on the operator's machine. `None` means the shell that carries out the plan.
    pub file: Option<String>,
    /// The builds for other architectures.
    pub others: Vec<Program>,
}

impl Program {
    /// Returns the build for the host's architecture. If there is none, it returns `self`, and
    /// [`Program::refusal`] reports the mismatch.
    pub(crate) fn for_host(&self, facts: &HostFacts) -> &Program {
        self.others.iter().find(|other| other.architecture == facts.architecture).unwrap_or(self)
    }

    /// Returns whether the host has the complete build. The size is compared because a power cut may have
    /// truncated the file.
    pub(super) fn is_on_host(&self, facts: &HostFacts) -> bool {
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

    /// Returns the action that makes the node in `dir` start with this build.
    pub(super) fn link(&self, dir: &str) -> HostAction {
        HostAction::LinkProgram { dir: dir.to_owned(), digest: self.digest.clone() }
    }

    /// Refuses a host on which the program cannot run.
    pub(crate) fn refusal(&self, host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
        let (build, own) = (self.for_host(facts), &facts.architecture);
        let (what, next) = if build.architecture != *own {
            let what = format!("{host} is {own}, but this program was built for {}", build.architecture);
            (what, format!("put the same release for {own} beside the program, as dkc-{own}"))
        } else if facts.root_is_noexec {
            return Refusal::noexec_root(host, facts);
        } else {
            let (major, minor) = build.glibc.filter(|needed| glibc_of(&facts.libc) < Some(*needed))?;
            let reason = format!("it needs glibc {major}.{minor}, and the host has {}", facts.libc);
            let next =
                "use a package of dkc, or build it where the static C library (glibc-static) is installed";
            (format!("{host} cannot run the program: {reason}"), next.into())
        };
        Some(Refusal::new(error_ids::ARCHITECTURE, what).advise([next]))
    }
}

/// Refuses a host that lacks tools needed by the deploy scripts.
pub(crate) fn missing_tools(host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
    let tools = facts.obstacles.iter().filter_map(|obstacle| match obstacle {
        Obstacle::NoTool(tool) => Some(tool.as_str()),
        _ => None,
    });
    let tools = tools.collect::<Vec<_>>().join(", ");
    (!tools.is_empty()).then(|| {
        Refusal::new(error_ids::ARCHITECTURE, format!("{host} lacks tools that dkc needs: {tools}"))
            .advise([format!("install {tools} on {host}")])
    })
}

/// Parses the glibc version from a line such as `ldd (GNU libc) 2.28`. Returns `None` for musl, whose line
/// ends with the architecture.
fn glibc_of(ldd: &str) -> Option<(u32, u32)> {
    let mut numbers = ldd.rsplit(' ').next()?.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}
