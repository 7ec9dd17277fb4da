"""Hypervisors on this machine without installing anything: real libvirt and QEMU in user namespaces."""
