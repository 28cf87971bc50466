newline='
'
# Succeeds if process $1 belongs to the node in directory $2, judging by its command line. A zombie has no command line,
# and a process that reuses the pid has a different one. Other programs, such as the shell that runs this check, may
# also have the directory as an argument, and may get the same pid after a reboot.
alive() {
  case $1 in *[!0-9]*|'') return 1;; esac
  { words=$(exec tr '\0' '\n' < "/proc/$1/cmdline")$newline; } 2>/dev/null || return 1
  # Under an emulator, the command line starts with the emulator, and binfmt_misc names the program twice.
  while words=${words#*"$newline"}; do
    case ${words%%"$newline"*} in */dkcd|dkcd) ;; run|supervise) break;; *) return 1;; esac
  done
  case $words in *"$newline$2$newline"*) ;; *) return 1;; esac
}
# Sets $line to the first line of a file, or to nothing if there is none.
first_line() { line=; { IFS= read -r line < "$1"; } 2>/dev/null || :; }
# Succeeds if the process named in file $2 of node directory $1 is alive, and leaves its pid in $line.
is_held() { first_line "$1/run/$2"; alive "$line" "$1"; }
# Prints the processes of the node in directory $1, if it has run and its files in run/ were deleted since.
unlisted_processes() {
  [ -s "$1/data/lineage" ] && [ ! -e "$1/run/daemon.lock" ] || return 0
  grep -lsF -e "$1" /proc/[0-9]*/cmdline | while IFS=/ read -r _ _ process _; do
    if alive "$process" "$1"; then echo "$process"; fi
  done
}
