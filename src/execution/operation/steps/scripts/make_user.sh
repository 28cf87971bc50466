# Creates the system user $1. It has no home directory and no shell, so it cannot log in.
set -eu
id -u "$1" >/dev/null 2>&1 ||
  PATH=$PATH:/usr/sbin:/sbin as_root useradd --system --user-group --no-create-home --home-dir /nonexistent \
    --shell /usr/sbin/nologin --comment "dkc, nodes of one cluster" "$1"
sync -f /etc 2>/dev/null || sync
