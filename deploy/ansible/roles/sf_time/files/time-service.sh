# shellcheck shell=sh
# Runs on a host, and changes nothing. Prints the unit that should keep its time, "missing" or "container".
set -eu

# A container has the clock of its machine, and may not set it.
if systemd-detect-virt --quiet --container; then
    echo container
    exit
fi
# systemd-timesyncd is last, because a host that has another service too has chosen that.
units='chrony ntpsec ntp openntpd ntpd-rs timemaster systemd-timesyncd'
for wanted in ActiveState=active UnitFileState=enabled UnitFileState=disabled; do
    for unit in $units; do
        if [ "$(systemctl show --property="${wanted%=*}" "$unit.service")" = "$wanted" ]; then
            echo "$unit"
            exit
        fi
    done
done
echo missing
