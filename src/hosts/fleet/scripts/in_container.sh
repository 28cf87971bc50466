# Succeeds if the process whose directory in /proc is $1 runs in a container. The host sees such a process too, but the
# process has a second id, and its paths and units are not the host's.
in_container() {
  field=
  { while read -r field _ inner; do [ "$field" != NSpid: ] || break; done < "$1/status"; } 2>/dev/null
  [ "$field" = NSpid: ] && [ -n "$inner" ]
}
