# Prints `running`, `waiting for ...` while the node's start is delayed, or the reason why it is not running.
# Arguments: node directory and unit name. The script detects the service manager itself.
XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
waiting=$(head -n 1 "$1/run/waiting" 2>/dev/null)
if [ -n "$(holder "$1" dkcd.pid)" ]; then
  if [ -n "$waiting" ]; then echo "waiting for $waiting"
  elif [ -n "$(holder "$1" daemon.lock)" ] || [ ! -s "$1/run/restarts" ]; then echo running
  else echo "it keeps crashing: $(head -n 1 "$1/run/restarts" | cut -d' ' -f2-)"; fi
  exit 0
fi
if [ -e "/etc/systemd/system/$2" ]; then user=
elif [ -e "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/$2" ]; then user=--user
elif [ -s "$1/run/gave-up" ]; then echo "supervisor $(head -n 1 "$1/run/gave-up")"; exit 0
else echo "the process has ended"; exit 0; fi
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
