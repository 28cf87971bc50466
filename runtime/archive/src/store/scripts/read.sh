if [ -f "$1" ]; then echo yes; exec cat "$1"; else echo no; fi
