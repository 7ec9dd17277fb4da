# Usage: UNIT ADDRESS PRIMARY. Restarts the unit if it is down or its files have changed.
#
# sf-redis-config keeps only the topology of the main file at each start. If that is damaged, it takes the seed.
set -euo pipefail
unit=$1 address=$2 primary=$3
settings=/etc/redis/$unit.fleet.conf
stamp=/etc/sf/deployed/$unit
digest=$(cat "$settings" /etc/sf/tls/{ca,issued}.pem | sha256sum)
if systemctl is-active --quiet "$unit" && grep -qsxF "$digest" "$stamp"; then
  exit
fi

# Enabling takes seconds. While the primary is stopped, that would cause a failover.
[ "$(systemctl show --value -p UnitFileState "$unit")" = enabled ] || systemctl enable --quiet "$unit"
systemctl stop "$unit"
if [ "$unit" = redis-sentinel ]; then
  main=/etc/redis/sentinel.conf
  # A failover needs a majority of the sentinels, whatever this quorum is.
  topology="sentinel monitor fleet $primary 6379 2"
else
  main=/etc/redis/redis.conf
  topology=$([ "$primary" = "$address" ] || echo "replicaof $primary 6379")
fi
printf 'include %s\n%s\n' "$settings" "$topology" | install -o redis -g redis -m 640 /dev/stdin "$main.seed"
# A single server follows no other, even if it did before.
if ! grep -qF "$settings" "$main" || ! grep -qE "^(masteruser|sentinel) " "$settings"; then
  install -o redis -g redis -m 640 "$main.seed" "$main"
fi
sync "$main" "$main.seed" "$settings" /etc/redis
rm -rf /var/lib/redis/{appendonlydir,dump.rdb}  # stored(0.4.0): its Redis kept these
systemctl start "$unit"
install -D -m 600 /etc/redis/admin.password "$stamp.login"
install -m 600 /dev/stdin "$stamp" <<< "$digest"
echo restarted
