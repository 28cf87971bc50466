# Runs the command line $0 as the pager, and leaves Ctrl-C to it. Exits with 127 if the program is missing.
trap : INT; command -v "${0%% *}" >/dev/null || exit 127; eval "$0"
