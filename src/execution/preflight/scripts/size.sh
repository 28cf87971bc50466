# Prints the processors and the memory of this host, and the limits of a cgroup and its parents. $1 is the cgroup of the
# nodes, or empty if they share the cgroup of this login. Tests give another root directory as $2.
nodes=$1 root=${2:-}
read -r boot 2>/dev/null < "$root/proc/sys/kernel/random/boot_id" && echo "boot $boot"
grep '^MemTotal:' "$root/proc/meminfo"
awk '$1 == "Cpus_allowed_list:" { ranges = split($2, range, ",") }
  $1 ~ /^cpu[0-9]/ {
    cpu = substr($1, 4) + 0
    for (i = 1; i <= ranges; i++) { last = split(range[i], ends, "-"); if (cpu >= ends[1] + 0 && cpu <= ends[last] + 0) cores++ }
  }
  END { print "cores " cores }' "$root/proc/self/status" "$root/proc/stat"
while IFS=: read -r _ controllers group; do
  case ,$controllers, in ,,) mount=;; *,memory,*) mount=/memory;; *,cpu,*) mount=/cpu;; *) continue;; esac
  group=${nodes:-$group}/
  while [ "$group" != "${group%/*}" ]; do
    group=${group%/*}
    dir=$root/sys/fs/cgroup$mount$group
    for file in max high limit_in_bytes; do read -r bytes < "$dir/memory.$file" && echo "memory $bytes"; done
    read -r quota < "$dir/cpu.max" && echo "quota $quota"
    read -r quota < "$dir/cpu.cfs_quota_us" && read -r period < "$dir/cpu.cfs_period_us" && echo "quota $quota $period"
  done
done 2>/dev/null < "$root/proc/self/cgroup"
true
