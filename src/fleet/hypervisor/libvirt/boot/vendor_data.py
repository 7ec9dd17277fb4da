"""The `vendor-data` of a seed. User data can override its settings."""

import shlex
from typing import Final

import yaml

# The default user differs between distributions, so the keys also work for root.
SETTINGS: Final = "#cloud-config\ndisable_root: false\n"
# By default, cloud-init reads `network-config` only once for each instance-id.
NETWORK_AT_EACH_BOOT: Final = "updates: {network: {when: [boot, boot-new-instance]}}\n"
# DHCP clients derive their DUID from the machine id, and the journal its folder. They read the id only when they start.
# This is a boothook, because the `bootcmd` of the user data would replace that of the vendor data.
NEW_MACHINE_ID: Final = """#cloud-boothook
#!/bin/sh
marker=/var/lib/cloud/instances/$INSTANCE_ID/new-machine-id
[ -e "$marker" ] && exit 0
for file in /etc/machine-id /var/lib/dbus/machine-id; do
  [ -w $file ] && echo "$INSTANCE_ID" | tr -d - >$file
done
touch "$marker"
for unit in systemd-journald systemd-networkd NetworkManager; do
  timeout 60 systemctl try-restart $unit 2>/dev/null
done
exit 0
"""
# cloud-init skips a first-boot module whose semaphore exists. Boothooks run after the network, and before the modules.
ALREADY_SET_UP: Final = """#cloud-boothook
#!/bin/sh
cd /var/lib/cloud/instances && cp {earlier_id}/sem/config_* "$INSTANCE_ID/sem/"
exit 0
"""


def vendor_data(*, network_at_each_boot: bool, new_machine_id: bool, set_up_as: str | None = None) -> bytes:
    settings = SETTINGS + NETWORK_AT_EACH_BOOT if network_at_each_boot else SETTINGS
    hooks = {}
    if new_machine_id:
        hooks["fleet-machine-id"] = NEW_MACHINE_ID
    if set_up_as is not None:
        hooks["fleet-already-set-up"] = ALREADY_SET_UP.format(earlier_id=shlex.quote(set_up_as))
    if not hooks:
        return settings.encode()
    parts = [{"type": "text/cloud-config", "content": settings}]
    parts += [{"type": "text/cloud-boothook", "filename": name, "content": hook} for name, hook in hooks.items()]
    return f"#cloud-config-archive\n{yaml.safe_dump(parts, width=float('inf'))}".encode()
