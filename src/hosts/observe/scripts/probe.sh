# Prints facts about a host, one per line, as a name, a tab and a value. It changes nothing, and follows root.sh. $1 and $2
# are for root.sh. $3 is "supervise" to leave systemd alone, "kept" to report only the service manager of existing
# nodes, or "any" to find the manager for a new node. $4 says whether the login user may use sudo: "yes", "no" or "try".
# A refused attempt is logged on the host, so "try" applies only with "any". $5 is the number of nodes. Their names
# follow, and then the HOST:PORT addresses to test.
# shellcheck disable=SC2154 # alive.sh sets $line and $newline, and connect.sh sets $connection.
# shellcheck disable=SC2015 # In each A && B || C here, C is also meant to run if B fails.
LC_ALL=C; export LC_ALL
# GNU ls would print sizes in these units.
unset BLOCK_SIZE LS_BLOCK_SIZE
PATH=$PATH:/usr/sbin:/sbin
say() { printf '%s\t%s\n' "$1" "$2"; }
# Almost every dkc command runs this script first. Starting processes dominates its time, so it prefers builtins.
say_first() { first_line "$2"; say "$1" "$line"; }
if command -v sha256sum >/dev/null 2>&1; then digests=sha256sum; elif command -v shasum >/dev/null 2>&1; then digests='shasum -a 256'
else digests='openssl dgst -sha256 -r'; fi
# Splits its arguments at white space, without expanding patterns, and passes the words to the function $1.
# shellcheck disable=SC2048 # The splitting is the purpose.
with_words() { set -f; $*; set +f; }
asked_root=$1 service=$3 wanted=$3 sudo=$4 count=$5; shift 5

system=$(uname -srm) libc=$(ldd --version 2>&1) user=$(id -un) uid=
while read -r field _ uid _ && [ "$field" != Uid: ]; do :; done 2>/dev/null < /proc/self/status
uid=${uid:-$(id -u)}
say architecture "${system##* }"
say kernel "${system% *}"
libc=${libc%%"$newline"*}
say libc "${libc:-unknown}"
say_first machine /etc/machine-id
say user "$user"
# `read` would return only the first digit of this file.
[ "$wanted" = kept ] || say first_port "$(exec cat /proc/sys/net/ipv4/ip_unprivileged_port_start 2>/dev/null)"

# runs NAME...: succeeds if a process on this host has one of these names.
runs() {
  for file in /proc/[0-9]*/comm; do
    { read -r comm < "$file"; } 2>/dev/null && case " $* " in *" $comm "*) in_container "${file%/comm}" || return 0;; esac
  done
  return 1
}
has() { command -v "$1" >/dev/null 2>&1; }
if [ "$wanted" != kept ]; then
  # Minimal images come without some of these.
  for tool in awk cat chmod cut df grep head ln ls mkdir mv readlink rm sed sync tail tr wc; do has "$tool" || say no_tool "$tool"; done
  has sha256sum || has shasum || has openssl || say no_tool sha256sum
  runs fapolicyd && say fapolicyd yes
  if runs firewalld; then say firewall firewalld
  elif [ -e /etc/ufw ] && grep -q -s '^ENABLED=yes' /etc/ufw/ufw.conf; then say firewall ufw; fi
fi

user_dir=${XDG_RUNTIME_DIR:-/run/user/$uid}
may_linger() {
  [ -e "/var/lib/systemd/linger/$user" ] && return 0
  command -v pkcheck >/dev/null 2>&1 || return 1
  pkcheck --action-id org.freedesktop.login1.set-self-linger --process $$ >/dev/null 2>&1
}
may_be_root() {
  [ "$uid" = 0 ] && return 0
  if [ "$sudo" = try ]; then
    sudo=no
    sudo -n true 2>/dev/null && sudo=yes
    say sudo "$sudo"
  fi
  [ "$sudo" = yes ]
}
# A node stays with its service manager: after sudo has come or gone, the other manager could not stop its daemon.
user_units=${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user
kept='' left=$count
for name in "$@"; do
  [ "$left" -gt 0 ] || break
  left=$((left - 1))
  if [ -e "/etc/systemd/system/dkcd@$name.service" ]; then kept=system
  elif [ -z "$kept" ] && [ -e "$user_units/dkcd@$name.service" ]; then kept=user
  elif [ -z "$kept" ] && [ "$service" = kept ] && [ -e "$root/$name/dkcd" ]; then kept=own; fi
done
if [ "$service" != supervise ] && [ -d /run/systemd/system ]; then
  if [ -n "$kept" ]; then service=$kept
  elif may_be_root; then service=system
  elif XDG_RUNTIME_DIR=$user_dir systemctl --user show-environment >/dev/null 2>&1; then
    if may_linger; then service=user; else service=own; say no_linger yes; fi
  else service=own; fi
elif [ "$service" != supervise ]; then service=own; fi
# With root access, use a directory that the nodes' system users can enter. They cannot enter a home directory.
if [ "$service" = system ] && [ -z "$kept" ] && [ "$asked_root" = - ] && [ ! -e "$root/.dkc-root" ] && [ ! -e /var/lib/dkc ]; then
  root=/var/lib/dkc
fi
if [ "$service" = system ] && [ "$root" = /var/lib/dkc ] && [ ! -e "$root" ]; then is_made_by_root=yes; fi

say root "$root"
[ -e "$root/.dkc-root" ] && say marker yes
# Ignore lost+found, which exists if the directory is a mount point.
[ -e "$root/.dkc-root" ] || case $(exec ls -A "$root" 2>/dev/null) in ''|lost+found) ;; *) say foreign yes;; esac
at=$root
while [ ! -e "$at" ] && [ "$at" != / ] && [ -n "$at" ]; do at=${at%/*}; [ -n "$at" ] || at=/; done
[ -d "$at" ] && { [ -w "$at" ] || [ -n "${is_made_by_root:-}" ]; } && say writable yes
# Any other user who may write there could replace the program. The sticky bit is not enough.
is_exposed() { # is_exposed DIR: if it is, $why holds the reason, and $by is owner or mode
  [ -d "$1" ] && listed=$(exec ls -ldnL "$1" 2>/dev/null) || return 1
  # shellcheck disable=SC2086 # The output of ls is split into its fields.
  set -- $listed
  if [ "$3" != "$uid" ] && [ "$3" != 0 ]; then by=owner why="it belongs to user $3"
  else case $1 in ?????w*|????????w*) by=mode why=$(printf 'others may write there (%.10s)' "$1");; *) return 1;; esac; fi
}
is_exposed "$root" && say exposed "$why" && say exposed_by "$by"
# The line below the heading of df has the device, the total, the used and the free amount.
below_heading() { listed=$(exec "$@" 2>/dev/null); listed=${listed#*"$newline"}; }
say_free_kb() { say free_kb "${4:-}"; }
say_inodes() { if [ "${2:-0}" != 0 ]; then say inodes "${4:-}"; else say inodes ''; fi; }
below_heading df -Pk "$at"; with_words say_free_kb "$listed"
[ "$wanted" = kept ] || { below_heading df -Pi "$at"; with_words say_inodes "$listed"; }

[ -e /sys/fs/selinux/enforce ] && say selinux yes
# The last mount that contains the root directory applies.
if [ "$wanted" != kept ]; then
  awk -v at="$(cd "$at" 2>/dev/null && pwd -P)/" '$2 == "/" || index(at, $2 "/") == 1 { if (length($2) >= most) { most = length($2); type = $3; options = $4 } }
    END { if (options ~ /noexec/) print "noexec\tyes"; if (type ~ /^(tmpfs|ramfs|rootfs)$/) print "in_memory\tyes" }' /proc/self/mounts 2>/dev/null
fi
# An upload counts as abandoned after ten minutes.
for part in "$root"/bin/*/dkc.part-op-* "$root"/*.part-op-* "$root"/*.gone-op-*; do
  [ -e "$part" ] && [ -e "$root/.dkc-root" ] && [ -n "$(find "$part" -prune -mmin +15 2>/dev/null)" ] && say leftover "$part"
done

# A cron daemon must run, also after a reboot, and the user must be allowed to have a crontab.
cron_serves() {
  [ -d /etc/runlevels ] && [ ! -d /run/systemd/system ] && openrc=yes || openrc=
  has crontab || { say cron missing; return 1; }
  # The second form is for BusyBox.
  said=$(exec crontab -l 2>&1 >/dev/null </dev/null) || case $said in *'no crontab'*|*"can't open"*) ;; *) say cron refused; return 1;; esac
  runs cron crond cronie fcron busybox-cron || { say cron "stopped${openrc:+_openrc}"; return 1; }
  set -- /etc/runlevels/*/*cron*
  [ -z "$openrc" ] || [ -e "$1" ] || [ -L "$1" ] || say cron in_no_runlevel
}
if [ "$service" = user ]; then
  is_exposed "$user_dir" && say runtime_exposed "$user_dir $why"
  # A user unit's sandbox mostly needs a user namespace. If the system denies that, the unit would not start. The same holds
  # for systemd 247 (Debian 11), which cannot mount /proc there. So try the options that this version knows. Ubuntu since
  # 24.04 grants the namespace without capabilities (AppArmor's profile unprivileged_userns), so check the effect too.
  if [ "$wanted" = any ] && command -v systemd-run >/dev/null 2>&1; then
    version=$(systemd-run --version) newer=
    version=${version#systemd }
    if [ "${version%%[!0-9]*}" -ge 247 ] 2>/dev/null; then
      newer='-p ProtectHostname=yes -p ProtectKernelLogs=yes -p ProtectClock=yes -p ProtectProc=invisible -p ProcSubset=pid'
    fi
    # shellcheck disable=SC2086 # $newer holds several options.
    if XDG_RUNTIME_DIR=$user_dir timeout 10 systemd-run --user --quiet --collect --wait -p PrivateUsers=yes \
      -p ProtectSystem=strict -p ProtectHome=read-only -p PrivateTmp=yes -p PrivateDevices=yes -p ProtectKernelTunables=yes \
      -p ProtectKernelModules=yes -p ProtectControlGroups=yes -p CapabilityBoundingSet= $newer \
      test ! -w "$HOME" </dev/null >/dev/null 2>&1
    then say user_sandbox yes; else say user_sandbox no; fi
  fi
  # A per-user journal needs a persistent journal, which RHEL lacks, and a user id above the system range.
  if [ "$wanted" = any ] && [ -z "$(journalctl -q -n 1 -o cat "_UID=$uid" 2>/dev/null)" ]; then say journal_closed yes; fi
fi
if [ "$service" = own ]; then
  if cron_serves; then service=cron; else service=supervise; fi
fi
say service "$service"

# Reports why nodes cannot run as their cluster's system user. The login user's group can access their files.
passes() { # may everybody pass through the directories on the way to $1?
  way=$1
  while [ -n "$way" ]; do
    [ ! -d "$way" ] || case $(ls -ldL "$way") in ?????????[xt]*) ;; *) return 1;; esac
    way=${way%/*}
  done
}
has_other_members() {
  listed=$(exec getent group "$group")
  [ -n "${listed##*:}" ] && printf '%s\n' "${listed##*:}" | tr ',' '\n' | grep -qvx -e "$user" -e ''
}
if [ "$service" = system ]; then
  group=$(id -gn)
  if [ "$group" != "$user" ]; then say login_user_only "the login user's group $group is not its own"
  elif has_other_members; then say login_user_only "the login user's group $group has other members"
  elif ! passes "$root"; then say login_user_only "other users may not pass through the directories to $root"
  else
    for program in useradd setpriv getent; do
      command -v "$program" >/dev/null 2>&1 || { say login_user_only "there is no $program"; break; }
    done
  fi
fi

# The size comes from ls, because the wc of BusyBox reads the whole file.
say_program() { say program "$1 ${6:-}"; }
for program in "$root"/bin/*/dkc; do
  [ -x "$program" ] && { d=${program%/dkc}; with_words say_program "${d##*/}" "$(exec ls -lnL "$program")"; }
done
# Listening sockets come first in the table, and a busy host has many other sockets.
awk 'function listening(table) { while ((getline < table) > 0) if ($4 == "0A") print "listen\t" $2; else if ($1 != "sl") return }
  BEGIN { listening("/proc/net/tcp"); listening("/proc/net/tcp6") }'

ask_systemd() {
  if [ "$service" = system ]; then systemctl "$@"; else XDG_RUNTIME_DIR=$user_dir systemctl --user "$@"; fi
}
# Prints the files of the current node: the unit $1, the configuration and the certificates. Private keys stay on the host.
say_texts() {
  [ -f "$1" ] && [ -r "$1" ] && set -- word=unit_text "$1" || set --
  [ -f node.yaml ] && [ -r node.yaml ] && set -- "$@" word=config node.yaml
  for pair in certificate:tls/node issuer:tls/issuer; do
    # A certificate is useless without its key. If only the node's user may read the key, the certificate is in a second file.
    file=${pair#*:}.pem
    [ -s "$file" ] || continue
    [ -r "$file" ] || file=${file%.pem}.crt
    [ -f "$file" ] && [ -r "$file" ] && set -- "$@" is_pem=1 "word=${pair%:*}" "$file"
  done
  [ $# = 0 ] || awk 'FNR == 1 { inside = 0 } /-BEGIN CERTIFICATE-/ { inside = 1 }
    inside || !is_pem { print word "\t" $0 } /-END CERTIFICATE-/ { inside = 0 }' "$@"
}
say_third() { say "$1" "${4:-}"; }
# A directory that was made for a system user on another host may have the number of an unrelated user here.
say_owner() {
  case ${1:-}:${3:-} in
    *:dkc-*) say owner "$3";;
    d?????s*) with_words say_third owner "$(exec ls -ldn "$dir")";;
    *) say owner "${3:-}";;
  esac
}
say_digests() { while [ $# -ge 2 ]; do say file "$1 ${2#\*}"; shift 2; done; }
# say_age WORD FILE...: prints how many seconds ago each file that exists was written.
say_age() {
  word=$1; shift
  for at in $(exec stat -c %Y "$@" 2>/dev/null); do
    now=${now:-$(date +%s)}
    say "$word" $((now > at ? now - at : 0))
  done
}
# Changes the working directory.
node() {
  name=$1 dir=$root/$1 now=
  say node "$name"
  [ -d "$dir" ] || return
  say exists yes
  # shellcheck disable=SC3067 # A shell without -O runs ls.
  if [ ! -L "$dir" ] && [ -O "$dir" ]; then say owner "$user"; else with_words say_owner "$(exec ls -ld "$dir")"; fi
  [ -r "$dir" ] && cd "$dir" 2>/dev/null || { say closed yes; return; }
  say_first node_marker "$dir/.dkc-node"
  # Detect files that a power cut left empty. Some file systems fill such files with zeros.
  for file in .dkc-node tls/node.pem; do
    first_line "$dir/$file"
    case $line in *[!' ']*) continue;; esac
    [ -r "$dir/$file" ] && [ -z "$(head -c 64 "$dir/$file" | tr -d '\0\n ')" ] && say torn "$file"
  done
  say_first identity "$dir/data/identity"
  # Data that cannot be read is not lost.
  if { [ -d data ] && [ ! -x data ]; } || { [ -e data/identity ] && [ ! -r data/identity ]; }; then
    say closed yes
    with_words say_owner "$(exec ls -ldL data)"
  fi
  # A relative link leads nowhere after the directory was moved and replaced by a link.
  [ -L "$dir" ] && [ ! -e dkcd ] || say link "$(exec readlink "$dir/dkcd" 2>/dev/null)"
  [ -L "$dir/dkcd.before" ] && say link_before "$(exec readlink "$dir/dkcd.before" 2>/dev/null)"
  case $service in
    system) unit=/etc/systemd/system/dkcd@$name.service;;
    user) unit=$user_units/dkcd@$name.service;;
    *) unit=;;
  esac
  with_words say_digests "$(exec $digests node.yaml tls/ca.pem tls/node.pem 2>/dev/null)"
  [ -f "$unit" ] && sum=$(exec $digests < "$unit" 2>/dev/null) && say file "${sum%% *} unit"
  say_texts "$unit"
  [ -r "$root/receipts/.author-$name" ] && say_first author "$root/receipts/.author-$name"
  # The ages are compared with the time of the daemon's last exit, which only these files or systemd can tell.
  if [ -f run/restarts ] || [ -f run/gave-up ] || [ -f "$unit" ]; then say_age changed_s node.yaml tls/node.pem; fi
  if is_held "$dir" dkcd.pid && say pid "$line" && [ "$service" = cron ] && [ "$wanted" = any ]; then
    crontab -l 2>/dev/null | grep -q "^@reboot .*/$name/dkcd'" || say not_in_crontab "$name"
  fi
  # A node that is stopped deliberately removes its pid from the file.
  first_line "$dir/run/dkcd.pid"
  case $line in [0-9]*) say wanted yes;; esac
  daemon=
  if is_held "$dir" daemon.lock; then daemon=$line
  elif [ ! -e run/daemon.lock ]; then daemon=$(unlisted_processes "$dir") daemon=${daemon%%"$newline"*}; fi
  [ -z "$daemon" ] || say daemon "$daemon"
  [ -s "$dir/run/waiting" ] && say_first waiting "$dir/run/waiting"
  [ -f "$dir/run/restarts" ] && { say_first restarts "$dir/run/restarts"; say_age ended_s run/restarts; }
  [ -s "$dir/data/lineage" ] && say has_run yes
  [ -f "$dir/REMOVED" ] && say removed yes
  [ -f "$dir/data/PUT_BACK" ] && say_first put_back "$dir/data/PUT_BACK"
  [ -f "$dir/run/damaged" ] && say_first damaged "$dir/run/damaged"
  [ -f "$dir/run/gave-up" ] && { say_first gave_up "$dir/run/gave-up"; say_age ended_s run/gave-up; }
  if [ -n "$unit" ] && [ -f "$unit" ]; then
    first_line /proc/uptime; say up_s "${line%%.*}"
    ask_systemd show -p ActiveState -p SubState -p MainPID -p Result -p NRestarts -p StatusText -p UnitFileState \
      -p InactiveEnterTimestampMonotonic "dkcd@$name.service" 2>/dev/null | sed 's/^/unit	/'
  fi
  # The log explains why a daemon does not run.
  if [ -n "$daemon" ]; then return
  elif [ -f "$dir/log/dkcd.log" ]; then tail -n 12 "$dir/log/dkcd.log" | awk '{ print "log\t" substr($0, 1, 400) }'
  elif [ -n "$unit" ] && command -v journalctl >/dev/null 2>&1; then
    if [ "$service" = user ]; then set -- --user-unit; else set -- --unit; fi
    journalctl -q -n 12 -o cat "$1" "dkcd@$name.service" 2>/dev/null | awk '{ print "log\t" substr($0, 1, 400) }'
  fi
}
# Report the directories of nodes that were not named in the arguments.
asked=" " left=$count
for name in "$@"; do
  [ "$left" -gt 0 ] || break
  left=$((left - 1)) asked="$asked$name "
done
for other in "$root"/*/.dkc-node; do
  [ -e "$other" ] || continue
  name=${other%/.dkc-node} name=${name##*/}
  case $asked in *" $name "*) ;; *) say other "$name";; esac
done
while [ "$count" -gt 0 ]; do
  node "$1"
  shift; count=$((count - 1))
done

# A refused connection proves that the host is reachable, just like an accepted one. A timeout does not.
reach() {
  try_connection "$1"
  case $connection in open|refused) say reach "$1 yes";; blocked) say reach "$1 no";; esac
}
for word in "$@"; do reach "$word" & done
wait
say end yes
