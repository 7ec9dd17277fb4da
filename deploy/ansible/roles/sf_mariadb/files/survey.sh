# Prints as YAML what this host has of MariaDB, which may be nothing. Changes nothing.
set -u
status() { timeout 10 mariadb -BNe "SHOW GLOBAL STATUS LIKE 'wsrep_$1'" 2>/dev/null | cut -f 2; }
flag() { if "${@:2}"; then echo "$1: true"; else echo "$1: false"; fi; }

data=$(my_print_defaults --mysqld 2>/dev/null | sed -n 's/^--datadir=//p' | tail -n 1)
data=${data:-/var/lib/mysql}
if [ -e /etc/mysql/mariadb.conf.d/92-fleet-galera.cnf ]; then
  echo 'mode: galera'
elif [ -d "$data/fleet" ]; then
  echo 'mode: replication'
else
  echo 'mode: ""'
fi
flag has_data test -d "$data/fleet"
flag has_joined grep -qs '^uuid:.*[1-9a-f]' "$data/grastate.dat"
flag in_cluster test "$(status cluster_status)" = Primary
flag synced test "$(status local_state_comment)" = Synced
echo "members: '$(status incoming_addresses)'"
others=$(find "$data/" -mindepth 2 -maxdepth 2 -name '*.frm' -printf '%P\n' 2>/dev/null | cut -d / -f 1 | sort -u)
echo "other_databases: '$(grep -vxE 'fleet|mysql|performance_schema|sys' <<<"$others" | paste -sd ' ')'"

# A new machine has no package lists yet.
version=$(/usr/sbin/mariadbd --version 2>/dev/null || LC_ALL=C apt-cache policy mariadb-server | grep Candidate)
series=$(grep -oE '[0-9]+[.][0-9]+' <<<"$version" | head -n 1)
case $series$(. /etc/os-release && echo "${VERSION_CODENAME-}") in
  bookworm | noble) series=10.11 ;;
  trixie) series=11.8 ;;
esac
echo "series: '$series'"
