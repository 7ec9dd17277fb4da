"""Fixtures of the long tests."""

import pytest

from tests.hypervisor.conftest import host_packages, hosts_folder, qemu_img
from tests.support.programs.trial import running_trial

__all__ = ["host_packages", "hosts_folder", "qemu_img"]


@pytest.fixture
def trial(request):
    request.getfixturevalue("host_packages")
    with running_trial(request.getfixturevalue("hosts_folder"), "--shared-storage") as running:
        yield running
