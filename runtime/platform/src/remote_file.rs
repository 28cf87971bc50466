//! Holds the shell scripts that write a file durably on another host. The shell runs them over SSH for the
//! files of nodes, and `dkc-archive` runs them for backups.

/// Prefixes a script with the shell functions for hashing, syncing and naming a temporary file.
///
/// The text is not in a file, because `include_str!` would look for that file beside the caller.
#[macro_export]
macro_rules! with_digest {
    ($script:expr) => {
        concat!(
            r#"digest() {
  if command -v sha256sum >/dev/null 2>&1; then set -- sha256sum; elif command -v shasum >/dev/null 2>&1; then set -- shasum -a 256
  else set -- openssl dgst -sha256 -r; fi
  set -- "$(exec "$@")"
  echo "${1%% *}"
}
# OpenSSL knows the processor's own instructions, and is several times as fast for a program.
digest_of_large() {
  if sum=$(openssl dgst -sha256 -r < "$1" 2>/dev/null); then echo "${sum%% *}"; else digest < "$1"; fi
}
settle() { sync "$1" 2>/dev/null || sync; }
# Sets part. The script of a killed shell may still run beside that of the resumed one.
own_part() {
  for left in "$1".*; do [ ! -e "$left" ] || [ -e "/proc/${left##*.}" ] || rm -f "$left"; done
  part="$1.$$"
}
"#,
            $script
        )
    };
}

/// A script that atomically replaces a small file with its standard input. Its first comment lists the
/// arguments.
pub const WRITE: &str = with_digest!(include_str!("write_file.sh"));
