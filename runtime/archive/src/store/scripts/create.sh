# Writes its input to a new file $1. It never writes into an existing file or through a symlink, because other
# users may have write access to the directory.
rm -f "$1" && set -C && cat > "$1" && settle "$1"
