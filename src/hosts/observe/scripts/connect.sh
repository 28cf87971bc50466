# try_connection HOST:PORT: sets $host and $port, and sets $connection to "open", "refused", "blocked" or, if the tools
# are missing, "unknown". It needs LC_ALL=C.
# shellcheck disable=SC2034 # The caller reads $connection.
try_connection() {
  host=${1%:*} port=${1##*:} connection=open
  host=${host#[}; host=${host%]}
  if command -v bash >/dev/null 2>&1 && command -v timeout >/dev/null 2>&1; then
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    said=$(exec timeout 3 bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$host" "$port" 2>&1) && return
  elif command -v nc >/dev/null 2>&1; then
    # The nc of Alpine's BusyBox reports a refusal only if -v is given twice (networking/nc_bloaty.c).
    said=$(nc -v -v -z -w 3 "$host" "$port" 2>&1) && return
    # Some builds of BusyBox have neither -v nor -z.
    case $said in *option*) said=$(timeout 4 nc -w 3 "$host" "$port" 2>&1 </dev/null) && return ;; esac
  else connection=unknown; return; fi
  case $said in
    *[Rr]efused*) connection=refused;;
    *option*|*'No such file'*) connection=unknown;;
    *) connection=blocked;;
  esac
}
