# Creates the node directory $1 for the UUID $2. $3 is the operation id, and $4 is the system user that owns
# the directory, or `-` for the login user.
#
# The directory is built under a temporary name and then renamed, so it appears with its marker and owner or
# not at all. The login user's group may read it and use its control socket, but cannot access keys or data.
# An empty marker is accepted and rewritten: a power cut left it, since no other program creates that file.
#
# If the shell is killed, its script may keep running concurrently with the script of `resume`. Each script
# therefore builds in its own temporary directory. A stale temporary directory is renamed before it is
# removed, so that the other script cannot move it into place during the removal.
set -eu
umask 077
as_maker() { if [ "$owner" = - ]; then "$@"; else as_root "$@"; fi; }
flush() { sync -f "$parent" 2>/dev/null || sync; }
owner=$4 parent=${1%/*}
if [ ! -e "$1" ]; then
  for left in "$1.part-$3".*; do
    if [ -e "$left" ] && [ ! -e "/proc/${left##*.}" ] && mv "$left" "$1.gone-$3.$$" 2>/dev/null; then
      as_maker rm -rf "$1.gone-$3.$$"
    fi
  done
  part="$1.part-$3.$$"
  mkdir -p "$part/tls" "$part/run" "$part/log"
  echo "$2" > "$part/.dkc-node"
  if [ "$owner" != - ]; then
    mkdir "$part/data"
    chmod 640 "$part/.dkc-node"
    as_root chown -R "$owner:$(id -g)" "$part"
    # Files that are created in these directories later inherit the group.
    as_root chmod 2750 "$part" "$part/tls" "$part/run" "$part/log" "$part/data"
  fi
  flush
  if [ ! -e "$1" ] && mv "$part" "$1" && [ ! -e "$1/${part##*/}" ]; then flush; exit 0; fi
  # A concurrent run of this step was faster. Our temporary directory may have been moved into its result.
  as_maker rm -rf "$part" "$1/${part##*/}"
fi
marker=$(tr -d '\0' 2>/dev/null < "$1/.dkc-node" | head -n 1)
if [ -f "$1/.dkc-node" ] && [ -z "$marker" ]; then
  echo "$2" > "$1/.dkc-node.part-$3"
  chmod 640 "$1/.dkc-node.part-$3"
  flush
  mv -f "$1/.dkc-node.part-$3" "$1/.dkc-node"
elif [ "$marker" != "$2" ]; then echo "it has a different marker" >&2; exit 69; fi
mkdir -p "$1/tls" "$1/run" "$1/log"
flush
