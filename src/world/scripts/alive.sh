# Is process $1 the one that works in directory $2? Its command line says so: a process that has ended has none, even where
# nobody has collected it yet, and another one that got its number has a different one. Other programs may have the directory among
# their words too, such as the shell that asks this; after a reboot it may well have the same number.
alive() {
  case $1 in *[!0-9]*|'') return 1;; esac
  { exec tr '\0' '\n' < "/proc/$1/cmdline"; } 2>/dev/null | {
    read -r _ && read -r verb || return 1
    # An emulator stands before the program, which binfmt_misc names twice.
    while :; do case $verb in */dkcd|dkcd) read -r verb || return 1;; *) break;; esac; done
    case $verb in run|supervise) while IFS= read -r word; do [ "$word" != "$2" ] || return 0; done; return 1;; *) return 1;; esac
  }
}
# Sets $line to the first line of a file; to nothing if there is none.
first_line() { line=; { IFS= read -r line < "$1"; } 2>/dev/null || :; }
# Succeeds if the process that file $2 of node directory $1 names is alive, and leaves its number in $line.
is_held() { first_line "$1/run/$2"; alive "$line" "$1"; }
# Prints the number of that process, if it is alive.
holder() { if is_held "$1" "$2"; then echo "$line"; fi; }
