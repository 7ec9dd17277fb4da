# Usage: GROUP... Fails unless the host's MariaDB and Redis answer and, as replicas, follow their primary.
set -euo pipefail
fail() {
  echo "$1; see docs/operator/failover.md" >&2
  exit 1
}
redis() {
  REDISCLI_AUTH=$(</etc/redis/admin.password) redis-cli --tls --cacert /etc/sf/tls/ca.pem --user admin "$@"
}

if [[ " $* " == *' mariadb '* ]]; then
  status=$(mariadb --vertical -e 'SHOW SLAVE STATUS')
  if [ -n "$status" ]; then
    [[ $status == *'Slave_IO_Running: Yes'*'Slave_SQL_Running: Yes'* ]] || fail 'MariaDB does not follow its primary'
  fi
fi

if [[ " $* " == *' redis '* ]]; then
  status=$(redis INFO replication)
  [[ $status == *role:master* || $status == *master_link_status:up* ]] || fail 'Redis does not follow its primary'
  if systemctl is-enabled --quiet redis-sentinel 2>/dev/null; then
    systemctl is-active --quiet redis-sentinel || fail 'Sentinel is not running'
  fi
fi
