//! Fuzzes a slave on the real storage engine. The data accumulates, so that extreme values meet each other.

use super::super::differential::Random;
use super::redis::{Client, Mode, examples, fixture, needs_own_connection};
use super::*;

const COMMANDS: usize = 8_000;
/// The data starts over after this many commands, because few examples succeed once their keys are gone.
const ROUND: usize = 200;

#[tokio::test]
async fn several_extreme_arguments_never_panic_or_write_before_an_error() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (mut client, mut random) = (Client::with_fixture().await, Random(number("SEED", 1) as u64));
    let (mut examples, extremes) = (examples(), extreme_arguments());
    let is_about_scripts = |args: &[String]| ["function", "script"].contains(&args[0].as_str());
    examples.retain(|args| !needs_own_connection(args) && !is_about_scripts(args));
    for sent in 1..=number("FUZZ_COMMANDS", COMMANDS) {
        let mut args = examples[random.below(examples.len() as u64) as usize].clone();
        for _ in 0..random.below(3).min(args.len() as u64 - 1) {
            let at = 1 + random.below(args.len() as u64 - 1) as usize;
            args[at].clone_from(&extremes[random.below(extremes.len() as u64) as usize]);
        }
        // A blocking command does not wait in a transaction or a script.
        client.fails(&args, [Mode::Transaction, Mode::Script][random.below(2) as usize]).await;
        if sent % ROUND == 0 {
            client.fails(&["flushall".to_owned()], Mode::Direct).await;
            for args in fixture().iter().filter(|args| !is_about_scripts(args)) {
                assert!(!client.fails(args, Mode::Direct).await, "{}", shown(args));
            }
        }
    }
}

/// The coverage-guided fuzzers keep their rows in a map, because the engine would take minutes more to build
/// with coverage. `tests/gate` replays the inputs that they kept here.
#[tokio::test]
#[ignore = "runs only with FUZZ_CORPUS, the directory that tests/fuzz writes"]
async fn the_inputs_of_the_fuzzers_are_safe_on_the_real_engine() {
    let corpus = std::path::PathBuf::from(std::env::var("FUZZ_CORPUS").expect("FUZZ_CORPUS is set"));
    let (slave, store) = small_slave().await;
    for (target, listen) in [("redis", &slave.redis), ("memcache", &slave.listen)] {
        let files: std::collections::BTreeSet<_> =
            std::fs::read_dir(corpus.join(target)).unwrap().map(|it| it.unwrap().path()).collect();
        assert!(!files.is_empty(), "no inputs for {target}");
        for file in files {
            let (input, observer) = (std::fs::read(&file).unwrap(), Observer::before(&store));
            // The first byte is the size of the pieces. An input may block, for example with `BLPOP`.
            let conversation = converse(listen, input.get(1..).unwrap_or_default());
            tokio::time::timeout(Duration::from_millis(200), conversation).await.ok();
            observer.check(false, || format!("{}: {}", file.display(), input.escape_ascii()));
        }
    }
}
