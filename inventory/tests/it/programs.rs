//! Tests which build a host gets, and which builds it cannot run.

use dkc_inventory::planning::{self, HostAction, Program};

use crate::lab::{self, bare_hosts, deploy_request, facts_mut, three_servers};

#[test]
fn each_host_gets_and_links_the_build_of_its_architecture() {
    let inventory = three_servers();
    let (mut observed, mut request) = (bare_hosts(&inventory), deploy_request());
    facts_mut(&mut observed, "10.77.0.12").architecture = "aarch64".into();
    request.program.others.push(Program {
        digest: "arm".into(),
        architecture: "aarch64".into(),
        ..Program::default()
    });
    let steps = planning::deploy(&inventory, &observed, &request).unwrap().steps;
    let digests = steps.iter().filter_map(|step| match step.action.on_host()? {
        HostAction::UploadProgram { digest, .. } | HostAction::LinkProgram { digest, .. } => {
            Some(digest.as_str())
        }
        _ => None,
    });
    assert_eq!(digests.collect::<Vec<_>>(), [lab::PROGRAM, "arm", lab::PROGRAM, lab::PROGRAM].repeat(2));
}

#[test]
fn a_dynamic_program_is_refused_for_an_older_or_another_c_library() {
    let inventory = three_servers();
    let (mut observed, mut request) = (bare_hosts(&inventory), deploy_request());
    request.program.glibc = Some((2, 34));
    for (host, libc) in [
        ("10.77.0.11", "ldd (Debian GLIBC 2.31-13+deb11u11) 2.31"),
        ("10.77.0.12", "musl libc (x86_64)"),
        ("10.77.0.13", "ldd (GNU libc) 2.34"),
        ("10.77.0.21", "ldd (GNU libc) 2.41"),
    ] {
        facts_mut(&mut observed, host).libc = libc.into();
    }
    let message = lab::refused(planning::deploy(&inventory, &observed, &request));
    assert_eq!(message.matches("it needs glibc 2.34").count(), 2, "{message}");
    assert!(message.contains("10.77.0.11 cannot run") && message.contains("10.77.0.12 cannot run"));
}
