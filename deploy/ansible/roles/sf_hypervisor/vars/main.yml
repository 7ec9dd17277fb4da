---
sf_hypervisor_packages: "{{ sf_hypervisor_base + (['dnsmasq-base'] if sf_hypervisor_nat else []) }}"
sf_hypervisor_base:
  - dbus
  - iproute2
  # For NAT, and for the ebtables of the guests' filter.
  - iptables
  # For sf-firewall. Unlike the package nftables, it brings no service.
  - libnftables1
  - libvirt-clients
  - libvirt-daemon-driver-qemu
  - libvirt-daemon-system
  - logrotate
  - openssl
  - python3-libvirt
  - "qemu-system-{{ 'arm' if ansible_facts.architecture == 'aarch64' else 'x86' }}"
  - qemu-utils
  # UEFI firmware, which QEMU's packages only recommend.
  - "{{ 'qemu-efi-aarch64' if ansible_facts.architecture == 'aarch64' else 'ovmf' }}"
  # For guests' TPMs. libvirt's packages only recommend them.
  - swtpm
  - swtpm-tools
  # With systemd-machined, each guest gets its own scope, outside the control group of any service.
  - systemd-container

sf_hypervisor_nat: "{{ sf_node_networks is search('=libvirt:default *(,|$)') }}"
# Also while those of an earlier run may have to be removed.
sf_hypervisor_has_vlans: "{{ sf_vlan_list != [] or 'vlans' in sf_found.stdout_lines | default([]) }}"

sf_hypervisor_qemu_conf:
  migrate_tls_x509_verify: 1
  migrate_tls_force: 1
  # Only this user can sign a new TPM's certificates. A libvirtd that started before swtpm-tools made the user takes
  # root instead; a new setting restarts it.
  swtpm_user: "{{ sf_hypervisor_swtpm_user }}"
  swtpm_group: "{{ sf_hypervisor_swtpm_user }}"
sf_hypervisor_swtpm_user: "{{ sf_hypervisor_tpm_authority.stat.pw_name | default('tss') }}"

sf_hypervisor_settings:
  /etc/libvirt/libvirtd.conf:
    # Cloned machines and some boards share a UUID, and libvirt refuses to migrate between those.
    host_uuid: "{{ inventory_hostname | to_uuid }}"
    # The worker's slow calls take at most 16 threads. The default of 20 leaves few for other clients.
    max_workers: 40
    # libvirtd adds no thread while calls are queued, so a few hanging guests could otherwise hold all of them.
    min_workers: 40
  /etc/libvirt/qemu.conf: "{{ sf_hypervisor_qemu_conf | combine(sf_qemu_conf) }}"
  /etc/libvirt/virtlogd.conf:
    # A rotated console log would belong to root. sf-cut-logs limits the logs instead.
    max_size: 0
  /etc/default/libvirt-guests:
    # Only the ledger knows whether a guest still belongs on this host.
    ON_BOOT: ignore
    ON_SHUTDOWN: shutdown
    PARALLEL_SHUTDOWN: 1000
    # A shell reads this file when the host shuts down.
    SHUTDOWN_TIMEOUT: >-
      $(timeout 30 /usr/local/sbin/sf-shutdown-seconds {{ sf_guest_shutdown_seconds | int }}
      || echo {{ sf_guest_shutdown_seconds | int }})

# The unit is last: while it exists, a later run completes an interrupted removal.
sf_hypervisor_ksm_files:
  - {path: /usr/local/sbin/sf-ksm, mode: "0755"}
  - {path: /etc/systemd/system/sf-ksm.service, mode: "0644"}
