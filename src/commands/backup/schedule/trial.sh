# Runs a command with its messages in file $0, and appends a line if the command succeeds.
"$@" 2> "$0" && echo succeeded >> "$0"
