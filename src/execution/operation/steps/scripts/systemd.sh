# Helpers for the scripts of a service, such as `manage`, which calls the right systemd instance. The first
# argument is always the manager. It is shifted away, so the script sees the caller's $2 as $1.
manage() {
  case $manager in
    system) as_root systemctl "$@";;
    user) systemctl --user "$@";;
  esac
}
# Runs a command, and sets `refused` to the reason for its failure, or to nothing.
attempt() { refused=$("$@" 2>&1) && refused= || refused=${refused:-$1 failed}; }
# Queries systemd, which needs no privileges.
seen() {
  case $manager in
    system) systemctl "$@";;
    user) systemctl --user "$@";;
  esac
}
is_down() { case $(seen show -p ActiveState --value "$1") in inactive|failed) ;; *) return 1;; esac; }
unit_dir() {
  case $manager in
    system) echo /etc/systemd/system;;
    user) echo "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user";;
  esac
}
# Adds the crontab line that starts the node in directory $1 if $2 is given, and otherwise removes it.
# A lock serialises this on each host, because concurrent edits of the crontab would overwrite each other.
begin_at_reboot() {
  command -v crontab >/dev/null 2>&1 || return 0
  (
    command -v flock >/dev/null 2>&1 && [ -r "${1%/*}" ] && { exec 9< "${1%/*}" && flock 9; }
    before=$(exec crontab -l 2>/dev/null)
    [ -n "$before${2:-}" ] || exit 0
    # cron treats an unescaped percent sign as the end of the line.
    line=$(printf "@reboot '%s/dkcd' supervise --dir '%s'" "$1" "$1" | sed 's/%/\\%/g')
    after=$(printf '%s\n' "$before" | grep -vxF -e "$line")
    [ -z "${2:-}" ] || after="$after${after:+
}$line"
    if [ "$before" = "$after" ]; then exit 0; fi
    if [ -z "$after" ]; then crontab -r; else printf '%s\n' "$after" | crontab -; fi
  )
}
manager=$1; shift
[ "$manager" != user ] || export XDG_RUNTIME_DIR="${XDG_RUNTIME_DIR:-/run/user/$(id -u)}"
