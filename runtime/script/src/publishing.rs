//! Decides from a script's source whether the script may call `PUBLISH`. A slave uses this to keep pipelined
//! messages in order.
//!
//! A script can run a command only through `redis.call` and `redis.pcall`. The sandbox offers five ways to
//! them, which are the names `redis`, `server`, `_G`, `load` and `loadstring`, and it keeps no value from one
//! script for another. A script therefore cannot publish if it names none of the last three, and writes out
//! the name of another command in each call.
//!
//! *Invariant:* the check may report a script that never publishes, but it misses no script that does. It
//! searches comments and strings like code, which can only cause a false positive.

/// Returns false if the script or function library certainly does not call `PUBLISH` or `SPUBLISH`.
pub fn may_publish(source: &[u8]) -> bool {
    let mut rest = source;
    while !rest.is_empty() {
        let (name, after) = split_name(rest);
        if matches!(name, b"_G" | b"load" | b"loadstring")
            || (matches!(name, b"redis" | b"server") && !is_harmless_use(after))
        {
            return true;
        }
        rest = &rest[name.len().max(1)..];
    }
    false
}

/// Splits off the letters, digits and underscores at the start of the text.
fn split_name(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count())
}

/// Judges the text that follows the name `redis` or `server`.
fn is_harmless_use(text: &[u8]) -> bool {
    match text.strip_prefix(b".").map(split_name) {
        Some((b"call" | b"pcall", arguments)) => {
            literal_command(arguments).is_some_and(|name| !name.to_ascii_lowercase().ends_with(b"publish"))
        }
        Some((member, _)) => !member.is_empty(),
        None => false,
    }
}

/// Returns the first argument of a call, if that whole argument is one quoted name.
fn literal_command(arguments: &[u8]) -> Option<&[u8]> {
    let (quote, text) = arguments.trim_ascii_start().strip_prefix(b"(")?.trim_ascii_start().split_first()?;
    let (name, after) = split_name(text);
    let next = after.strip_prefix(&[*quote])?.trim_ascii_start().first()?;
    (b"'\"".contains(quote) && b",)".contains(next)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_script_with_literal_commands_is_known_not_to_publish() {
        for source in [
            "return 1",
            "return server.call('incr', KEYS[1])",
            "return redis.call('incr', KEYS[1])",
            "local redis_key = redis.pcall ( \"GET\" , 'publisher') return redis.error_reply(redis.call('time'))",
            "redis.register_function('f', function(keys) return redis.call('get', keys[1]) end)",
        ] {
            assert!(!may_publish(source.as_bytes()), "{source}");
        }
        for source in [
            "redis.call('get', 'k') redis.call('PUBLISH', 'c', 'm')",
            "redis.pcall(\"spublish\", 'c', 'm')",
            "loadstring(ARGV[1])()",
            "redis.call('pub' .. 'lish', 'c', 'm')",
            "redis.call('pub' --[[ , ]] .. 'lish', 'c', 'm')",
            "redis.call('\\112ublish', 'c', 'm')",
            "redis.call(('hsilbup'):reverse(), 'c', 'm')",
            "redis.call(unpack(ARGV))",
            "server.call('publish', 'c', 'm')",
            "local all = server all.call(ARGV[1], 'c', 'm')",
            "local call = redis.call call(ARGV[1], 'c', 'm')",
            "local all = redis all.call(ARGV[1], 'c', 'm')",
            "redis['call'](ARGV[1], 'c', 'm')",
            "redis. call(ARGV[1], 'c', 'm')",
            "return ''..redis.call(ARGV[1], 'c', 'm')",
            "_G['re' .. 'dis'].call(ARGV[1], 'c', 'm')",
        ] {
            assert!(may_publish(source.as_bytes()), "{source}");
        }
    }
}
