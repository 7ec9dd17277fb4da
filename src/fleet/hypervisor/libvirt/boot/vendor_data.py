"""The `vendor-data` of a seed. User data can override its settings."""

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


def vendor_data(*, network_at_each_boot: bool, new_machine_id: bool) -> bytes:
    settings = SETTINGS + NETWORK_AT_EACH_BOOT if network_at_each_boot else SETTINGS
    if not new_machine_id:
        return settings.encode()
    parts = [
        {"type": "text/cloud-config", "content": settings},
        {"type": "text/cloud-boothook", "filename": "fleet-machine-id", "content": NEW_MACHINE_ID},
    ]
    return f"#cloud-config-archive\n{yaml.safe_dump(parts, width=float('inf'))}".encode()
