# Precedes a script. It reads the sudo password from the first line of input and overrides `sudo -n` to use it.
#
# It sets `cat` as sudo's askpass program and the path of a pipe as the prompt, so `cat` prints the password
# from that pipe. The password is therefore in no argument, environment variable or file. It is tried only
# once, and the command keeps its own standard input.
#
# sudo-rs (Ubuntu since 25.10) rewrites the prompt or lacks `-A`. There, a first call validates the password
# and a second call runs the command with the cached credentials.
IFS= read -r sudo_password
sudo() {
  shift
  { printf '%s\n' "$sudo_password" |
    sh -c 'case $(sudo -V 2>&1) in
      sudo-rs*) [ "$1" != -k ] || shift; sudo -S -v <&7 && sudo -n "$@" ;;
      *) SUDO_ASKPASS=$(command -v cat) sudo -A -p "/proc/$$/fd/7" "$@" ;;
    esac; exit' dkc "$@" 7<&0 <&8; } 8<&0
}
