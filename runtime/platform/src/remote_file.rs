//! Holds the shell scripts that write a file durably on another host. The shell runs them over SSH for the
//! files of nodes, and `dkc-archive` runs them for backups.

/// Prefixes a script with the shell functions for hashing, syncing and naming a temporary file.
#[macro_export]
macro_rules! with_digest {
    ($script:literal) => {
        concat!(
            r#"digest() {
  if command -v sha256sum >/dev/null 2>&1; then set -- sha256sum; elif command -v shasum >/dev/null 2>&1; then set -- shasum -a 256
  else set -- openssl dgst -sha256 -r; fi
  set -- "$(exec "$@")"
  echo "${1%% *}"
}
# OpenSSL knows the processor's own instructions, and is several times as fast for a program.
digest_of_large() { sum=$(openssl dgst -sha256 -r < "$1" 2>/dev/null) && echo "${sum%% *}" || digest < "$1"; }
settle() { sync "$1" 2>/dev/null || sync; }
# Sets part. The script of a killed shell may still run beside that of the resumed one.
own_part() {
  for left in "$1".*; do [ -e "/proc/${left##*.}" ] || rm -f "$left"; done
  part="$1.$$"
}
"#,
            $script
        )
    };
}

/// A script that atomically replaces a small file with its standard input.
///
/// Arguments: $1 path, $2 operation id, $3 mode, $4 digest of the new text, $5 expected digest of the current
/// file (`-` for no file, `*` for any).
pub const WRITE: &str = with_digest!(
    r#"set -eu
umask 077
present=-
if [ -e "$1" ]; then present=$(digest < "$1"); fi
if [ "$5" != '*' ] && [ "$present" != "$5" ] && [ "$present" != "$4" ]; then exit 66; fi
own_part "$1.part-$2"
# Made new: what has this name may be a link that somebody else put there.
rm -f "$part"
set -C
cat > "$part"
got=$(digest < "$part")
if [ "$got" != "$4" ]; then rm -f "$part"; echo "digest mismatch after transfer" >&2; exit 65; fi
chmod "$3" "$part"
settle "$part"
mv -f "$part" "$1"
settle "${1%/*}""#
);
