# Tests the password. It must follow sudo_password.sh. It prints a hint on SUSE, whose sudoers has `Defaults
# targetpw` (see README.SUSE in its sudo package).
sudo -n -k true && exit
if grep -q -s '^ID.*=.*suse' /etc/os-release; then echo "on SUSE it may want the password of root (targetpw)" >&2; fi
exit 1
