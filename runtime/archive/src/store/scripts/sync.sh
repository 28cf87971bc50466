# Syncs directory $1, and also its parent because the directory may be new.
settle "$1" && settle "${1%/*}"
