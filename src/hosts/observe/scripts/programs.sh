# Prints one line for each program below root directory $1: its digest, and its versions as JSON.
for program in "$1"/bin/*/dkc; do
  [ -x "$program" ] || continue
  digest=${program%/dkc}
  printf '%s\t%s\n' "${digest##*/}" "$("$program" daemon version --json 2>/dev/null </dev/null | head -n 1)"
done
true
