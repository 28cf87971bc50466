# Chooses the root directory: $1 if given, else /var/lib/dkc if the login user can write there, else one in $HOME.
root=$1
if [ "$root" = - ]; then
  if [ -d /var/lib/dkc ] && [ -w /var/lib/dkc ]; then root=/var/lib/dkc
  elif [ ! -e /var/lib/dkc ] && [ -w /var/lib ]; then root=/var/lib/dkc
  else root=$HOME/.local/share/dkc; fi
fi
