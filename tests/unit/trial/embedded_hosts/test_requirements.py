"""The trial asks what the machine can do, and names the remedy."""

import platform
import sys
from importlib.machinery import EXTENSION_SUFFIXES

import pytest

from fleet.trial.embedded_hosts import machine, requirements
from fleet.trial.embedded_hosts.requirements import BINDING_FOLDER, CannotRunHosts, check_binding, check_machine


@pytest.fixture
def probe(monkeypatch, tmp_path):
    """The program that tries the namespaces, on Ubuntu."""
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": "ubuntu", "VERSION_ID": "24.04"})
    monkeypatch.setattr(machine, "__file__", str(tmp_path / "probe.py"))
    return tmp_path / "probe.py"


def test_apparmor_restriction_counts_only_if_the_probe_fails(probe, monkeypatch):
    monkeypatch.setattr(requirements, "setting", {"kernel.apparmor_restrict_unprivileged_userns": "1"}.get)
    probe.touch()
    check_machine()

    probe.write_text("raise PermissionError(13, 'Permission denied', '/proc/self/setgroups')")

    with pytest.raises(CannotRunHosts, match=r"setgroups.*sysctl -w kernel.apparmor_restrict_unprivileged_userns=0$"):
        check_machine()


def test_other_architecture_is_named(monkeypatch):
    monkeypatch.setattr(platform, "machine", lambda: "aarch64")

    with pytest.raises(CannotRunHosts, match="is aarch64; use one with x86-64"):
        check_machine()


@pytest.fixture
def binding_folder(monkeypatch, tmp_path):
    monkeypatch.delitem(sys.modules, "libvirtmod", raising=False)
    (tmp_path / BINDING_FOLDER).mkdir(parents=True)
    return tmp_path / BINDING_FOLDER


def test_binding_of_this_python_is_accepted(binding_folder, tmp_path):
    (binding_folder / f"libvirtmod{EXTENSION_SUFFIXES[0]}").touch()

    check_binding(tmp_path)


@pytest.mark.parametrize(
    ("tag", "remedy"), [("399", r"environment with /usr/bin/python3\.99"), ("310", "; run .* pip install libvirt-")]
)
def test_binding_of_another_python_names_it_only_if_fleet_runs_there(tag, remedy, binding_folder, tmp_path):
    (binding_folder / f"libvirtmod.cpython-{tag}-x86_64-linux-gnu.so").touch()

    with pytest.raises(CannotRunHosts, match=remedy):
        check_binding(tmp_path)
