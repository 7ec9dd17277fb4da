# Runs on a hypervisor. An interface stops carrying the host's own traffic when it joins a bridge.
set -eu
bridge=$1 port=$2
cd /sys/class/net

refuse() {
    echo "sf_bridges: $1" >&2
    exit 1
}

if [ -e "$bridge" ] && [ ! -e "/etc/systemd/system/sf-bridge-$bridge.service" ]; then
    refuse "$bridge exists already; name it only in sf_node_networks"
fi
# Two ports on one network would form a loop.
old=$(sed -n 's/.* dev \(.*\) master .*/\1/p' "/etc/systemd/system/sf-bridge-$bridge.service" 2>/dev/null || true)
if [ -n "$old" ] && [ "$old" != "$port" ] && [ -e "$bridge/brif/$old" ]; then
    refuse "$bridge still has the port $old; first run: ip link set dev $bridge alias ''; ip link set dev $old nomaster"
fi
[ -n "$port" ] || exit 0
[ -e "$port" ] || refuse "this host has no interface $port"
used=$(ip -oneline address show dev "$port" scope global && ip route show dev "$port")
[ -z "$used" ] || refuse "$port has an address or a route, so $bridge would cut the host off; use a spare interface"
for upper in "$port"/upper_*; do
    [ ! -e "$upper" ] || [ "$upper" = "$port/upper_$bridge" ] || refuse "${upper#*/upper_} uses $port already"
done
