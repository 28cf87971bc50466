# Posts, renews or withdraws a plan's notice that it is about to stop servers. Arguments: `post`, `renew` or
# `withdraw`, the root directory, the cluster, the plan's id, and the seconds for which a notice is valid.
#
# `post` prints the valid notices of other plans. It writes before it reads, so of two plans that post at the
# same moment, at least one sees the other.
set -eu
prefix="$2/receipts/.stopping-$3@"
own=$prefix$4
case $1 in
  renew) exec touch -c "$own";;
  withdraw) exec rm -f "$own";;
esac
# On a full disk, the notices of other plans still count.
if touch "$own"; then now=$(stat -c %Y "$own") status=0; else now=$(date +%s) status=1; fi
for other in "$prefix"*; do
  [ "$other" != "$own" ] || continue
  renewed=$(stat -c %Y "$other" 2>/dev/null) || continue
  # The age is negative if the clock was set back.
  age=$((now - renewed))
  if [ "${age#-}" -lt "$5" ]; then echo "$other"; status=0; else rm -f "$other"; fi
done
exit "$status"
