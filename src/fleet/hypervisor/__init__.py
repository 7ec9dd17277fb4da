"""Hypervisor drivers: one contract, implemented for libvirt and for simulated nodes."""
