---
# Bridges to create, each with the spare interface that it takes, or "" for none: {br0: eno2}
sf_bridges: {}
# Keys for /etc/libvirt/qemu.conf: {max_files: 32768}
sf_qemu_conf: {}
# How long a host that shuts down waits for its guests to power off.
sf_guest_shutdown_seconds: 120
# How long a restart of libvirtd waits for the host's migrations, before the run fails.
sf_migration_wait_seconds: 3600
# Merge identical pages of guests while memory is short (KSM). This lets one guest learn about another's memory.
# On all hypervisors, it also gives RAM_OVERCOMMIT_RATIO the value 3.0, unless you have set that key.
sf_ksm: false
