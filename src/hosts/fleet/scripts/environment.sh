# Repairs the environment of a login without a terminal, whose profile may not have set a usable PATH.
{ command -v sh && command -v cat; } >/dev/null || export PATH="$PATH:/usr/local/bin:/usr/bin:/bin"
# These variables change the output of grep and ls.
unset GREP_OPTIONS QUOTING_STYLE
