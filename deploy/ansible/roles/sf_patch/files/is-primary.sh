# Usage: SERVERS, the size of the group mariadb. Prints "primary" if this host runs a primary that has replicas.
set -euo pipefail
systemctl is-active --quiet mariadb || exit 0
connected=$(mariadb -BNe 'SHOW SLAVE HOSTS')
source=$(mariadb -BNe 'SHOW SLAVE STATUS')
# A replica that is away counts too: the primary would come back read-only.
if [ -n "$connected" ] || { [ "$1" -gt 1 ] && [ -z "$source" ]; }; then
  echo primary
fi
