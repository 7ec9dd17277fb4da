# Usage: GROUP... Fails unless the host's MariaDB and Redis answer and are in step with the other servers.
set -euo pipefail
fail() {
  echo "$1; see docs/operator/mariadb-replicas.md" >&2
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
  if [ "$(mariadb -BNe 'SELECT @@global.wsrep_on')" = 1 ]; then
    status=$(mariadb -BNe "SHOW GLOBAL STATUS LIKE 'wsrep_local_state_comment'")
    [[ $status == *Synced ]] || fail 'this Galera member is not synced'
  fi
fi

if [[ " $* " == *' redis '* ]]; then
  status=$(redis INFO replication)
  [[ $status == *role:master* || $status == *master_link_status:up* ]] || fail 'Redis does not follow its primary'
  if systemctl is-enabled --quiet redis-sentinel 2>/dev/null; then
    systemctl is-active --quiet redis-sentinel || fail 'Sentinel is not running'
    # After a reboot, a former primary still takes itself for one until Sentinel tells it otherwise.
    [[ $status != *role:master*connected_slaves:0* ]] || fail 'Redis is a primary that no replica follows'
  fi
fi
