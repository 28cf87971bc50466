//! Tests that only the operator can access the web page. Each refusal is tested separately.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use super::address;
use crate::loopback::Loopback;
use crate::support::terminal::Terminal;
use crate::support::wait_for;

#[test]
fn the_login_secret_works_once_and_the_cookie_only_for_the_dashboard() {
    let loopback = Loopback::registered(1);
    let mut shell = loopback.prompt();
    let first = address(shell.line("dashboard --no-open"));
    let [_, _, host, root, _, secret] = first.split(['/', '#']).collect::<Vec<_>>()[..] else {
        panic!("{first}")
    };
    let send = |line: &str, headers: &[&str], body: &str| {
        let (line, headers) = (line.replace('~', &format!("/{root}/")), headers.join("\r\n"));
        let mut stream = TcpStream::connect(host).unwrap();
        write!(stream, "{line} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            .unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    let (own, origin, secret) =
        (&*format!("Host: {host}"), &*format!("Origin: http://{host}"), &*format!("{secret:?}"));
    let entered = send("POST ~enter", &[own, origin], secret);
    let (cookie, rules) =
        entered.lines().find_map(|line| line.strip_prefix("Set-")?.split_once("; ")).unwrap();
    assert_eq!(rules, format!("Path=/{root}/; HttpOnly; SameSite=Strict"));
    assert!(entered.contains("frame-ancestors 'none'") && entered.contains("script-src 'self';"));
    assert_ne!(address(&mut shell), first);
    let job = r#"["register config", {"--name": "g"}]"#;
    for (status, line, headers, body) in [
        (200, "GET ~inventory", &[own, cookie][..], ""),
        (200, "GET ~inventory", &["Host: localhost:9", cookie], ""),
        (401, "POST ~enter", &[own, origin], secret),
        (401, "POST ~enter", &[own, origin], r#""""#),
        (401, "GET ~inventory", &[own], ""),
        (401, "GET ~cluster/c0", &[own, "Cookie: dkc="], ""),
        (401, "POST ~job", &[own, origin], job),
        (401, "POST ~list", &[own, origin], r#"["show slave", {}]"#),
        (200, "POST ~list", &[own, origin, cookie], r#"["show slave", {}]"#),
        (404, "POST ~list", &[own, origin, cookie], job),
        (403, "GET ~", &["Host: site.test", cookie], ""),
        (403, "GET ~inventory", &["Host: 127.0.0.1.site.test:80", cookie], ""),
        (403, "GET ~inventory", &[cookie], ""),
        (403, "GET ~inventory", &[own, "Origin: http://site.test", cookie], ""),
        (403, "POST ~job", &[own, "Origin: http://127.0.0.1:9", cookie], job),
        (403, "POST ~job", &[own, "Origin: null", cookie], job),
        (403, "POST ~job", &[own, cookie], job),
        (404, "GET ~job", &[own, cookie], job),
        (404, "GET /", &[own, cookie], ""),
        (404, "GET ~../inventory.yaml", &[own, cookie], ""),
        (404, "POST ~job", &[own, origin, cookie], r#"["data get", {"": "k"}]"#),
    ] {
        let response = send(line, headers, body);
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{line} {headers:?}: {response}");
        assert!(!response.contains(root) && !response.contains("Set-Cookie"));
    }
    assert!(send("GET ~inventory", &[own, cookie], "").contains(r#""jobs":[]"#));
    loopback.exits(&format!("web --port {}", &host["127.0.0.1:".len()..]), 1);

    // Ctrl-C answers the open question with no, and returns to the prompt.
    send("POST ~job", &[own, origin, cookie], r#"["deploy", {}]"#);
    wait_for("the question", Duration::from_secs(90), || {
        send("GET ~job/1", &[own, cookie], "").contains("Apply?").then_some(())
    });
    assert!(send("POST ~job/1/answer", &[own, origin, cookie], r#"[2, "yes"]"#).starts_with("HTTP/1.1 409"));
    shell.type_text("\x03").expect("not confirmed").prompt();
}

#[test]
fn the_browser_gets_the_dashboard_url_through_a_private_file() {
    let loopback = Loopback::bare(0);
    let (state, inventory) =
        (loopback.stage.state().display().to_string(), loopback.stage.inventory().display().to_string());
    let opener = format!("{state}/xdg-open");
    std::fs::create_dir_all(&state).unwrap();
    std::fs::write(&opener, "#!/bin/sh\necho \"$1\" > \"$0.got\"").unwrap();
    std::fs::set_permissions(&opener, PermissionsExt::from_mode(0o755)).unwrap();
    let environment =
        [("DKC_INVENTORY", &*inventory), ("DISPLAY", ":0"), ("PATH", &format!("{state}:/usr/bin:/bin"))];
    let mut shell = Terminal::start(&[env!("CARGO_BIN_EXE_dkc"), "web"], &environment);
    let address = address(&mut shell);
    let file = wait_for("xdg-open", Duration::from_secs(60), || {
        Some(std::fs::read_to_string(format!("{opener}.got")).ok()?.strip_suffix('\n')?.to_owned())
    });
    assert!(std::fs::read_to_string(&file).unwrap().contains(&address));
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(shell.type_text("\x03").ends(), 0);
    assert!(!std::fs::exists(file).unwrap());
}
