---
# The options of `fleet maintenance start`. A maintenance that is continued keeps its own.
sf_patch_nodes_at_once: 1
sf_patch_labels: {}
sf_patch_stop_unmovable: false
# The time that the stopped guests get to shut down. 0: each has its own timeout.
sf_patch_shutdown_seconds: 0
# How long a restarted guest runs before one of its siblings is stopped. "": fleet's default.
sf_patch_settle_seconds: ""
# While one of three Galera members is away, the loss of another stops the database, so no recovery could use a reserve.
sf_patch_ignore_reserve: >-
  {{ sf_has_galera and groups.mariadb | length == 3 and groups.get('hypervisors', []) is subset(groups.mariadb) }}
sf_patch_ignore_down_siblings: false

# apt-get's command: upgrade, or dist-upgrade, which may also remove packages.
sf_patch_upgrade: upgrade
# A file with your own tasks, which run between the upgrade and the reboot. A relative path starts at the inventory.
sf_patch_tasks: ""
# A file like that, which runs once after each wave, on a control host. The next wave begins only if it succeeds.
sf_patch_health_check: ""
# if_needed or always.
sf_patch_reboot: if_needed
# For hosts with OSDs or a monitor: a keyring on the controller, see docs/operator/ceph-on-hosts.md.
sf_patch_ceph_keyring: ""

# How long a host waits until Ceph can do without it.
sf_patch_ceph_seconds: 3600
sf_patch_lock_seconds: 600
sf_patch_upgrade_seconds: 3600
# How long the maintenance may make no progress.
sf_patch_wave_seconds: 7200
