# Prints the server's state as YAML.
set -euo pipefail
if ! systemctl is-active --quiet mariadb; then
  echo '{has_data: false, source: ""}'
  exit
fi
replica() { mariadb --vertical -e 'SHOW SLAVE STATUS' | sed -n "s/^ *$1: //p"; }
# A transaction that a replica has only received may have been acknowledged, so it counts too.
received=$(replica Gtid_IO_Pos)
mariadb --batch --skip-column-names <<SQL
SELECT CONCAT('has_data: ', IF(COUNT(*), 'true', 'false')) FROM information_schema.schemata WHERE schema_name = 'fleet';
SELECT CONCAT('writable: ', IF(CONCAT(@@read_only) IN ('0', 'OFF'), 'true', 'false'));
SELECT CONCAT('semi_sync: ', IF(@@rpl_semi_sync_master_enabled, 'true', 'false'));
SELECT CONCAT('position: ', GREATEST(0 + SUBSTRING_INDEX(@@gtid_current_pos, '-', -1), 0${received##*-}));
SQL
echo "source: '$(replica Master_Host)'"
