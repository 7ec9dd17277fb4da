"""A machine without apt, with its files where Fedora has them."""

import pytest

from fleet.trial.embedded_hosts import installed
from fleet.trial.embedded_hosts.requirements import CannotRunHosts

KERNEL = "usr/lib/modules/6.11.4-301.fc41.x86_64/vmlinuz"
BINDING = ("libvirt.py", "libvirtmod.cpython-313-x86_64-linux-gnu.so")


@pytest.fixture
def root(monkeypatch, tmp_path):
    commands = [f"usr/sbin/{name}" for name in installed.COMMANDS]
    for name in (KERNEL, *commands, *(f"usr/lib64/python3.13/site-packages/{file}" for file in BINDING)):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    monkeypatch.setattr(installed, "ROOT", tmp_path)
    return tmp_path


def test_kernel_and_binding_are_found(root):
    (root / "usr/lib/modules/6.9.0-removed").mkdir()

    found = installed.find()

    assert found.kernel.image == root / KERNEL
    assert tuple(file.name for file in found.binding_files) == BINDING


def test_all_that_is_missing_is_named_with_its_package(root):
    (root / "usr/sbin/dropbear").unlink()
    (root / KERNEL).unlink()

    with pytest.raises(CannotRunHosts, match=r"lacks dropbear, a readable kernel, .*dnf install dropbear kernel\)"):
        installed.find()
