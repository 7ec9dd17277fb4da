---
# Variables for operators, with their defaults. Names are those of /etc/sf/config, in lower case after sf_.
# Not listed because they have no default here: sf_fleet_wheel, sf_database_url, sf_redis_url, sf_auth_secret,
# and every optional key of roles/sf/vars/main.yml (left out of the file, so that the daemon's default holds).

# An index or folder of wheels on the hosts to install the dependencies from, without any package index.
sf_fleet_find_links: ""
# Packages that provide `python3 -m venv`.
sf_venv_packages: [python3-venv]
# false in a root without a running systemd, such as an image being built: installed and enabled, not started.
sf_manage_services: true
# Ask the installed wheel whether it accepts the file, before the file takes the place of the old one.
sf_validate_config: true
# Groups that the daemons' user joins, for example libvirt on nodes with that backend.
sf_user_groups: []

sf_node_name: "{{ inventory_hostname }}"
sf_node_is_hypervisor: "{{ inventory_hostname in groups.get('hypervisors', []) }}"
sf_instances_path: /var/lib/sf/instances
sf_blobs_path: /var/lib/sf/blobs
# The GPUs of a host whose driver does not report them, see docs/operator/gpus.md; written to /etc/sf/gpus.json.
sf_gpu_inventory: {}
sf_gpu_inventory_file: "{{ '/etc/sf/gpus.json' if sf_gpu_inventory else '' }}"
sf_admin_key_file: /var/lib/sf/admin.key
# Cluster-wide keys and their values, for `fleet ctl set-config`. Keys that are not listed keep their value.
sf_cluster_config: {}
