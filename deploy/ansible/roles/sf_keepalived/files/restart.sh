# Usage: UNIT CONFIGURATION. The stored digest lets a run catch up on a restart that an interrupted run missed.
set -euo pipefail
unit=$1
stamp=/etc/sf/deployed/$unit
digest=$(cat "$2" "/etc/systemd/system/$unit" | sha256sum)
if systemctl is-active --quiet "$unit" && grep -qsxF "$digest" "$stamp"; then
  exit
fi
systemctl enable --quiet "$unit"
systemctl restart "$unit"
install -D -m 600 /dev/stdin "$stamp" <<< "$digest"
echo restarted
