# Prints `present` if the program at path $1 has digest $2. Otherwise it prints the command with which the
# host can unpack an upload.
if [ -x "$1" ] && [ "$(digest_of_large "$1")" = "$2" ]; then settle "$1"; settle "${1%/*}"; echo present
elif command -v gzip >/dev/null 2>&1; then echo gzip -dc
else echo cat; fi
