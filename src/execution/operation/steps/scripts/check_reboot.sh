# Fails unless the login user may reboot the host.
PATH=$PATH:/usr/sbin:/sbin
[ "$(id -u)" = 0 ] || sudo -n -l reboot >/dev/null ||
  { echo "sudo does not let the login user run reboot" >&2; exit 1; }
