# Prints the root directories with nodes of any user, each as its owner, a tab and its path. It needs no privileges.
# Processes, units and the crontab also reveal a directory that is closed or in an unusual place.
say_root() {
  way=$1
  # The owner of a closed home directory stands in for the owner of the root.
  while [ -n "$way" ] && [ ! -e "$way" ]; do way=${way%/*}; done
  [ -e "$1/.dkc-root" ] || [ ! -x "$way/" ] || return 0
  # shellcheck disable=SC2012 # Only ls prints the owner on every host.
  printf '%s\t%s\n' "$(ls -ldL "$way" | awk '{ print $3 }')" "$1"
}
{
  for process in /proc/[0-9]*; do
    read -r comm < "$process/comm" && case $comm in dkc*) tr '\0' ' ' < "$process/cmdline"; echo;; esac
  done
  cat /etc/systemd/system/dkcd@*.service "$HOME"/.config/systemd/user/dkcd@*.service
  crontab -l
  for home in "$HOME" $(cut -d : -f 6 /etc/passwd); do
    for node in "$home"/.local/share/dkc/*-*; do [ ! -d "$node" ] || echo "dkcd --dir $node"; done
  done
  for node in /var/lib/dkc/*-*; do [ ! -d "$node" ] || echo "dkcd --dir $node"; done
} 2>/dev/null </dev/null | tr -d "'\"" | sed -n 's|.*dkcd.* --dir \(/[^ ]*\)/[^/ ]*.*|\1|p' | awk '!seen[$0]++' | head -n 16 |
  while read -r root; do say_root "$root"; done
