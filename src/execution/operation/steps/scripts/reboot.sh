# Reboots the host. A status above 128 means that the shutdown has already ended the command.
PATH=$PATH:/usr/sbin:/sbin; as_root reboot || [ $? -gt 128 ] || exit 69
