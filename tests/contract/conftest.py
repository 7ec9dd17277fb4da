"""Reuses the host fixtures of tests/hypervisor."""

from tests.hypervisor.conftest import host_packages, libvirt_host, qemu_img

__all__ = ["host_packages", "libvirt_host", "qemu_img"]
