//! Limits the processor time of a fuzzer's input.
//!
//! libFuzzer's own limit counts elapsed time, so it must be generous on a busy machine, and only catches an
//! input that never ends. This limit catches an input that is merely slow, however busy the machine is.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The most processor time that one input may take.
const INPUT_MAX: Duration = Duration::from_secs(10);

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("a time that is not negative")
}

/// Calls `check` with the input, and panics if that takes too much processor time.
pub fn run(input: &[u8], check: fn(&[u8])) {
    let start = processor_time();
    check(input);
    let spent = processor_time() - start;
    assert!(spent <= INPUT_MAX, "the input took {spent:?} of processor time, and the limit is {INPUT_MAX:?}");
}
