"""Fixtures of the long tests."""

from tests.hypervisor.conftest import host_packages, hosts_folder

__all__ = ["host_packages", "hosts_folder"]
