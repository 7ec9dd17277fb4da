---
# Disabled too, so that a reboot starts nothing on a half-loaded ledger. The next roll-out enables them.
- name: Stop the daemons and the backups
  ansible.builtin.shell: |
    set -eu
    for unit in sf-{backup,offsite}.timer sf-{backup,offsite,reconciler,api,worker,resources}.service; do
      [ ! -e /etc/systemd/system/$unit ] || systemctl disable --now --no-reload $unit
    done
  args:
    executable: /bin/bash
  changed_when: true
