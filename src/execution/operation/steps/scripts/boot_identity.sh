# Prints a text that changes with every boot. A container shares the kernel's boot id, but has a new first
# process, whose start time is the 22nd field of its `stat`.
cat /proc/sys/kernel/random/boot_id
sed 's/.*) //' /proc/1/stat 2>/dev/null | cut -d' ' -f20
