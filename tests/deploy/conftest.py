from pathlib import Path

import pytest

from tests.deploy.images import build_wheel
from tests.hypervisor.conftest import host_packages, hosts_folder

__all__ = ["host_packages", "hosts_folder"]


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"))
