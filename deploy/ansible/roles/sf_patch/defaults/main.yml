---
# The options of `fleet maintenance start`. A maintenance that is continued keeps its own.
sf_patch_nodes_at_once: 1
sf_patch_labels: {}
sf_patch_stop_unmovable: false
# The time that the stopped guests get to shut down. 0: each has its own timeout.
sf_patch_shutdown_seconds: 0

# apt-get's command: upgrade, or dist-upgrade, which may also remove packages.
sf_patch_upgrade: upgrade
# A file with your own tasks, which run between the upgrade and the reboot. A relative path starts at the inventory.
sf_patch_tasks: ""
# if_needed or always.
sf_patch_reboot: if_needed

sf_patch_lock_seconds: 600
sf_patch_upgrade_seconds: 3600
sf_patch_wave_seconds: 7200
