"""What libvirt and QEMU do with disks, in any kind of pool."""
