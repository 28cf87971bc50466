# Prints `running`, `waiting for ...` while the node's start is delayed, or the reason why it is not running.
# Arguments: node directory and unit name. The script detects the service manager itself.
# shellcheck disable=SC2154 # first_line in alive.sh sets $line.
first_line "$1/run/waiting"; waiting=$line
if is_held "$1" dkcd.pid; then
  if [ -n "$waiting" ]; then echo "waiting for $waiting"
  elif [ ! -s "$1/run/restarts" ] || is_held "$1" daemon.lock; then echo running
  else first_line "$1/run/restarts"; echo "it keeps crashing: ${line#* }"; fi
  exit 0
fi
if [ -e "/etc/systemd/system/$2" ]; then user=
elif [ -e "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/$2" ]; then user=--user
elif [ -s "$1/run/gave-up" ]; then echo "supervisor $(head -n 1 "$1/run/gave-up")"; exit 0
else echo "the process has ended"; exit 0; fi
XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
state=$(systemctl $user show -p ActiveState -p SubState -p Result -p Job "$2")
# Report the daemon's last message before it exited.
cause=$(systemctl $user show -p StatusText --value "$2")
cause=${cause:+: $cause}
case $state in
  *auto-restart*) echo "it keeps crashing$cause; systemd is restarting it";;
  *ActiveState=activating*) if [ -n "$waiting" ]; then echo "waiting for $waiting"; else echo running; fi;;
  *ActiveState=active*) echo running;;
  *Job=[1-9]*) echo "waiting for units that systemd starts first";;
  *Result=*) echo "systemd: $(echo "${state##*Result=}" | head -n 1)$cause";;
  *) echo "the process has ended";;
esac
