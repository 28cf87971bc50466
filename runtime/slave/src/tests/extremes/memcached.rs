//! Runs memcached's text, meta and binary commands with extreme arguments.

use super::*;

const FIXTURE: &[u8] = b"set k 0 0 5\r\nvalue\r\nset n 0 1000 2\r\n10\r\n";
/// `@` stands for the length of a value that follows the line.
const EXAMPLES: &str = "get k n; gets k; gat 10 k; gats 10 k; touch k 10; incr n 1; decr n 1; delete k 0; \
    set k 1 10 @; add a 1 10 @; replace k 1 10 @; append k 0 0 @; prepend k 0 0 @; cas k 1 10 @ 1; \
    flush_all 10; verbosity 1; stats cachedump 1 1; lru_crawler metadump all; cache_memlimit 64; \
    slabs automove 1; mg k v t c T10 R10 O1; mg a v N10; ms k @ T10 F1 C1 O1 I; ms a @ MA N10; md k C1 T10 I; \
    ma n D1 T10 C2 v; ma a N10 J1 MD; me k";

/// memcached deletes the old value if a new one is too large, so that a cache never serves a stale one.
fn keeps_an_effect(answers: &[u8]) -> bool {
    answers.starts_with(b"SERVER_ERROR object too large")
}

#[tokio::test]
async fn extreme_arguments_of_text_and_meta_commands_are_safe() {
    let (slave, store) = small_slave().await;
    assert_eq!(converse(&slave.listen, FIXTURE).await, b"STORED\r\nSTORED\r\n");
    store.freeze().await;
    let mut extremes = extreme_arguments();
    let flags = "TRONFCDJM".chars().flat_map(|flag| NUMBERS.map(|number| format!("{flag}{number}")));
    let flags: Vec<String> = flags.collect();
    let mut errors = 0;
    for example in EXAMPLES.split("; ") {
        let example: Vec<String> = example.split(' ').map(str::to_owned).collect();
        if example[0] == "mg" && !extremes.ends_with(&flags) {
            extremes.extend(flags.clone());
        }
        let large = [0, VALUE_MAX_BYTES, VALUE_MAX_BYTES + 1].map(|bytes| (example.clone(), bytes));
        for (args, bytes) in variants(&example, &extremes).map(|args| (args, 1)).chain(large) {
            let value =
                if example.contains(&"@".to_owned()) { "7".repeat(bytes) + "\r\n" } else { String::new() };
            let sent = format!("{}\r\n{value}", args.join(" ").replace('@', &bytes.to_string()));
            let observer = Observer::before(&store);
            let answers = converse(&slave.listen, sent.as_bytes()).await;
            let is_error =
                ["ERROR", "CLIENT_ERROR", "SERVER_ERROR"].iter().any(|it| answers.starts_with(it.as_bytes()));
            errors += usize::from(is_error);
            observer.check(is_error && !keeps_an_effect(&answers), || {
                format!("{} with {bytes} bytes", shown(&args))
            });
        }
    }
    assert!(errors > 500, "{errors}");
}

const STATUS_TOO_LARGE: u16 = 3;

fn packet(opcode: u8, [extras, key, value]: [&[u8]; 3], version: u64) -> Vec<u8> {
    let lengths = [(key.len() as u16).to_be_bytes(), [extras.len() as u8, 0], [0, 0]].concat();
    let body = [extras, key, value].concat();
    [
        &[0x80, opcode][..],
        &lengths,
        &(body.len() as u32).to_be_bytes(),
        &[0; 4],
        &version.to_be_bytes(),
        &body,
    ]
    .concat()
}

#[tokio::test]
async fn extreme_fields_of_binary_commands_are_safe() {
    let (slave, store) = small_slave().await;
    converse(&slave.listen, FIXTURE).await;
    store.freeze().await;
    let keys = [&b""[..], b"n", &[b'7'; 251], &[b'7'; 65_535]];
    let values = [vec![], vec![b'7'], vec![b'7'; VALUE_MAX_BYTES + 1]];
    let extras = [0, 4, 8, 20].into_iter().flat_map(|bytes| [0x7f, 0x80, 0xff].map(|byte| vec![byte; bytes]));
    let mut extras: Vec<Vec<u8>> = extras.collect();
    extras.dedup();
    let mut succeeded = 0;
    for opcode in 0..=0x25 {
        for (extras, key) in extras.iter().flat_map(|extras| keys.map(|key| (extras, key))) {
            for (value, version) in values.iter().zip([0, u64::MAX, 0]) {
                let observer = Observer::before(&store);
                let answers = converse(&slave.listen, &packet(opcode, [extras, key, value], version)).await;
                let status = answers.get(6..8).map_or(0, |status| u16::from_be_bytes([status[0], status[1]]));
                succeeded += usize::from(status == 0 && !answers.is_empty());
                observer.check(status != 0 && status != STATUS_TOO_LARGE, || {
                    format!("opcode {opcode:#x} with {extras:?}, {} and {} bytes", key.len(), value.len())
                });
            }
        }
    }
    assert!(succeeded > 30, "{succeeded}");
}
