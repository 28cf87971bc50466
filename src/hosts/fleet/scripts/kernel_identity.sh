# Prints three lines: the kernel's boot id, and this process's network and process namespaces.
printf '%s\n' "$(cat /proc/sys/kernel/random/boot_id)" "$(readlink /proc/self/ns/net)" "$(readlink /proc/self/ns/pid)"
