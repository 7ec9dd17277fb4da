---
# The variables that all roles share. Each key of /etc/sf/config is also a variable, in lower case after sf_.

# A folder or URL with wheels, for hosts without a package index.
sf_fleet_find_links: ""
# The pinned dependencies of sf_fleet_wheel; "" installs the newest versions.
sf_fleet_requirements: "{{ sf_checkout }}/requirements/run.txt"
# Further Python packages for every release, such as a strategy: paths of wheels on the controller, or NAME==VERSION.
sf_extra_packages: []
# Packages that provide `python3 -m venv`.
sf_venv_packages: [python3-venv]
# Install the package node-xterm on the control hosts, for the web console's terminal.
sf_install_xterm: true
# Unpack the package novnc into /opt/sf/novnc on the control hosts, for the web console's screen.
sf_install_novnc: true
sf_supported_releases: [Debian 12, Debian 13, Ubuntu 24.04]
# false in a root without a running systemd, such as an image being built: installed and enabled, not started.
sf_manage_services: true
# Ask the installed wheel whether it accepts the file, before the file takes the place of the old one.
sf_validate_config: true
# Further groups for the daemons' user, such as libvirt if you set it up yourself.
sf_user_groups: []
# Names that the checks accept: your own sf_* variables, and the strategies of your plug-ins.
sf_own_variables: []
sf_own_strategies: []

sf_secrets_dir: "{{ inventory_dir }}/secrets"
sf_address: "{{ sf_addresses[inventory_hostname] }}"

# replication: one server, or a primary with replicas. galera: three or five members, see docs/operator/galera.md.
sf_mariadb_mode: replication

# false: the playbooks issue no certificate for the API. Then name your own in sf_api_tls_cert_file and its neighbours.
sf_api_tls: true
# false if you set up libvirt and QEMU yourself, see docs/operator/own-setup.md.
sf_manage_hypervisor: "{{ sf_node_backend | default('libvirt') == 'libvirt' }}"

# Separate accounts on a database of your own; "" uses sf_database_url.
sf_api_database_url: ""
sf_reconciler_database_url: ""

sf_node_name: "{{ inventory_hostname }}"
sf_node_is_hypervisor: "{{ inventory_hostname in groups.get('hypervisors', []) }}"
sf_node_migration_uri: "{{ 'qemu+tls://%s/system' % sf_address | sf_url_host if sf_has_libvirt else '' }}"
# Tagged VLANs, see docs/operator/hypervisors.md: {trunk: {port: eno2, ids: [20, 30-39]}}. They follow sf_node_networks.
sf_vlans: {}
# Without a configured bridge, guests get libvirt's NAT.
sf_node_networks: >-
  {% if sf_has_libvirt %}{% for name in (sf_bridges if sf_bridges | default(none) is mapping else []) -%}
  {{ name }}=bridge:{{ name }}{{ '' if loop.last else ',' }}{% else %}default={{ sf_nat_network }}{% endfor -%}
  {% else %}{{ '' }}{% endif %}
sf_node_token_file: "{{ '/etc/sf/node.token' if sf_node_daemons else '' }}"
sf_instances_path: /var/lib/sf/instances
sf_blobs_path: /var/lib/sf/blobs
# Further pools, see docs/operator/storage.md: {bulk: /srv/bulk, fast: /mnt/fast@nfs-2, vms: "rbd:vms@ceph"}.
sf_node_storage_pools: {}
# The pools that are marked even on the root file system or, if shared, on one that looks local.
sf_pools_on_any_file_system: []
# The GPUs of a host whose driver does not report them; written to /etc/sf/gpus.json.
# See docs/operator/assign-gpus-and-cores.md.
sf_gpu_inventory: {}
sf_gpu_inventory_file: "{{ '/etc/sf/gpus.json' if sf_gpu_inventory else '' }}"
# Whole cores for dedicated guests, such as "8-31"; see docs/operator/assign-gpus-and-cores.md.
sf_node_dedicated_cpus: ""
# Huge pages by size, in each NUMA cell or by cell: {2M: 1024, 1G: {0: 16, 1: 8}}.
sf_node_huge_pages: {}
# Named sets of PCI devices, see docs/operator/assign-gpus-and-cores.md; written to /etc/sf/devices.json.
sf_node_devices: {}
sf_node_devices_file: "{{ '/etc/sf/devices.json' if sf_node_devices else '' }}"

# For RBD pools, see docs/operator/ceph.md: the text of `ceph config generate-minimal-conf`.
sf_ceph_conf: ""
# The keys or keyrings of sf_ceph_user (fleet) and of sf_ceph_blocklist_user (fleet-blocklist).
sf_ceph_key: ""
sf_ceph_blocklist_key: ""
# Marks this fleet's RBD images. It is generated once, and must never change.
sf_ceph_fleet_id: >-
  {{ lookup('ansible.builtin.file', sf_ceph_id_file) if sf_has_ceph and sf_ceph_id_file is file else '' }}
sf_ceph_packages: [ceph-common]
sf_ceph_node_packages: [iproute2, libvirt-clients, qemu-block-extra]
# The sandboxes depend on these three paths, so the playbooks accept no others.
sf_ceph_config_file: "{{ '/etc/ceph/fleet.conf' if sf_has_ceph else '' }}"
sf_ceph_key_file: "{{ '/etc/sf/ceph/node.key' if sf_ceph_pools else '' }}"
sf_ceph_blocklist_key_file: "{{ '/etc/sf/ceph-blocklist.key' if sf_blocks_in_ceph else '' }}"

# The host's fence agent and its options, see docs/operator/recover-node.md; written to /etc/sf/fence.json.
sf_fence: {}
sf_fence_file: "{{ '/etc/sf/fence.json' if 'control' in group_names and sf_has_fencing else '' }}"
# What the agents need on the control hosts.
sf_fence_packages: [fence-agents, ipmitool, snmp]

# Apprise URLs, each optionally after its least severity, see docs/operator/notifications.md; written to /etc/sf/notify.
sf_notify: []
sf_notify_file: "{{ '/etc/sf/notify' if 'control' in group_names and sf_notify | length > 0 else '' }}"

# A free IP address that keepalived keeps on a control host whose API is ready,
# see docs/operator/ports-and-certificates.md.
sf_api_address: ""
# Its VRRP id, from 1 to 255. No other VRRP instance on that network may have it.
sf_api_router_id: 130

# All control hosts: nodes call them, and they copy images from each other.
sf_api_url: "{{ sf_api_urls }}"
sf_api_host: "{{ '::' if ':' in sf_address else '0.0.0.0' }}"
sf_api_ca_file: "{{ '/etc/sf/tls/ca.pem' if sf_api_tls | bool else '' }}"
sf_api_tls_cert_file: "{{ '/etc/sf/tls/cert.pem' if sf_api_tls | bool else '' }}"
sf_api_tls_key_file: "{{ '/etc/sf/tls/key.pem' if sf_api_tls | bool else '' }}"
# All control hosts must share it, see docs/operator/take-snapshots.md.
sf_snapshots_path: /var/lib/sf/snapshots
sf_admin_key_file: /var/lib/sf/admin.key
# Cluster-wide keys and their values, for `fleet ctl set-config`. Keys that are not listed keep their value.
sf_cluster_config: {}

# Each control host keeps its last seven backups here, see docs/operator/backup.md.
sf_backup_path: /var/backups/sf
# Packages that provide `mariadb` and `mariadb-dump`.
sf_backup_packages: [mariadb-client]
# For restore.yml, with -e: an archive on the controller, and the answers to the two questions.
sf_restore_from: ""
sf_restore_confirmed: false
sf_restore_rebuild: false
# For rollback.yml, with -e: undo the last upgrade even after later roll-outs, and the answer to its question.
sf_undo_upgrade: false
sf_rollback_confirmed: false

# The host pattern of the nodes that rollout.yml changes first; "" is the first node.
sf_canary: ""
# A healthy daemon stays up this long after its start.
sf_settle_seconds: "{{ 15 if sf_rolling is defined else 0 }}"
# The time limit of a restart, and of each step of the health check.
sf_health_seconds: 180
# drain.yml and patch.yml move pinned guests too, with their pins.
sf_ignore_pins: false
sf_reboot_seconds: 1200
