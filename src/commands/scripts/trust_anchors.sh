# Prints the trust anchors of the node whose directory is $1. It prints nothing if the node is not installed.
if [ -e "$1/tls/ca.pem" ]; then cat "$1/tls/ca.pem"; fi
