# Usage: SECONDS COMMAND... Repeats the command until it succeeds or the time is over, and prints its last output.
set -u
until output=$("${@:2}" 2>/dev/null </dev/null); do
  ((SECONDS < $1)) || exec "${@:2}" </dev/null
  sleep 5
done
printf '%s\n' "$output"
