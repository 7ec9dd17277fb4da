# Usage: FOLDER. Prints a warning if the folder has a newer kernel than the running one.
set -eu
running=$(uname -r)
newest=$({
  echo "$running"
  find "$1" -maxdepth 1 -name 'vmlinu[xz]-[0-9]*' -printf '%f\n' | cut -d- -f2-
} | sort --version-sort | tail -n 1)
[ "$newest" = "$running" ] || echo "runs the kernel $running, although $newest is installed"
