# Helpers for the scripts of a service, such as `manage`, which calls the right systemd instance. The first
# argument is always the manager. It is shifted away, so the script sees the caller's $2 as $1.
XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
manage() {
  case $manager in
    system) as_root systemctl "$@";;
    user) systemctl --user "$@";;
  esac
}
# `refused` is why that command failed, or empty.
attempt() { refused=$("$@" 2>&1) && refused= || refused=${refused:-$1 failed}; }
# What systemd knows, which everybody may ask.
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
# Lines of the user's crontab that begin the node in directory $1: with $2 it gets one, else it has none afterwards.
# One at a time on a host: whoever reads the crontab and writes it back undoes what another wrote in between.
begin_at_reboot() {
  command -v crontab >/dev/null 2>&1 || return 0
  (
    command -v flock >/dev/null 2>&1 && [ -r "${1%/*}" ] && { exec 9< "${1%/*}" && flock 9; }
    # To cron, a percent sign that nothing protects is the end of the line.
    line=$(printf "@reboot '%s/dkcd' supervise --dir '%s'" "$1" "$1" | sed 's/%/\\%/g')
    before=$(crontab -l 2>/dev/null)
    after=$(printf '%s\n' "$before" | grep -vxF -e "$line")
    [ -z "${2:-}" ] || after="$after${after:+
}$line"
    if [ "$before" = "$after" ]; then exit 0; fi
    if [ -z "$after" ]; then crontab -r; else printf '%s\n' "$after" | crontab -; fi
  )
}
manager=$1; shift
