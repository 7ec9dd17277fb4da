"""`fleet node check`. Stand-ins play the PCI bus, the mount table and an export that squashes root."""

import errno
import json
import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from fleet.agent.checks import host_check
from fleet.cli.app import run
from fleet.hypervisor.libvirt.boot import firmware
from fleet.hypervisor.libvirt.host import Host
from fleet.measure.facts import GpuReading
from fleet.model.hardware.gpu_report import HELD_BY, CardHolder, ReportedUnit
from fleet.model.nodes.findings import Verdict
from fleet.storage.directory import checks as storage_check
from fleet.storage.pool import QemuUser
from tests.support.hosts.pci_bus import AUDIO, GPU, add_device

EMULATING = Host(version="", domain_type="qemu", arch="x86_64", max_vcpus=8)
THIS_USER = QemuUser(os.geteuid(), os.getegid())
STRANGER = QemuUser(64_999, 64_999)


@pytest.mark.parametrize(
    ("flags", "has_device", "remedy"), [("sse2", True, "VT-x"), ("vmx", False, "kvm_intel"), ("svm", True, "0660")]
)
def test_emulation_is_traced_to_its_cause(tmp_path, flags, has_device, remedy):
    for folder in ("proc", "dev"):
        (tmp_path / folder).mkdir()
    (tmp_path / "proc/cpuinfo").write_text(f"flags\t: fpu {flags}\n")
    if has_device:
        (tmp_path / "dev/kvm").touch()

    finding = host_check.check_kvm(EMULATING, tmp_path)

    assert finding.verdict is Verdict.FAILED
    assert remedy in finding.remedy
    assert host_check.check_kvm(replace(EMULATING, domain_type="kvm"), tmp_path).verdict is Verdict.OK


def test_missing_firmware_fails_only_arm64(monkeypatch):
    monkeypatch.setattr(firmware, "DESCRIPTOR_FOLDERS", ())
    on_x86 = host_check.check_firmware(EMULATING)
    on_arm = host_check.check_firmware(replace(EMULATING, arch="aarch64"))

    assert (on_x86.verdict, on_x86.remedy) == (Verdict.WARNING, "install the package ovmf")
    assert (on_arm.verdict, on_arm.remedy) == (Verdict.FAILED, "install the package qemu-efi-aarch64")
    assert host_check.check_secure_boot(EMULATING).verdict is Verdict.WARNING


@pytest.mark.parametrize(
    ("run_file", "active_unit", "verdict", "found"),
    [
        ("0", "sf-ksm.service", Verdict.OK, "sf-ksm.service merges pages when memory runs short; it is idle"),
        ("1", "ksmtuned.service", Verdict.OK, "ksmtuned.service merges pages when memory runs short; it is merging"),
        ("1", None, Verdict.OK, "is set up"),
        ("0", None, Verdict.OK, "is off"),
        ("2", None, Verdict.OK, "is off"),
        (None, "ksmtuned.service", Verdict.WARNING, "is not available"),
    ],
)
def test_ksm_is_set_up_if_it_merges_or_a_unit_would_start_it(tmp_path, run_file, active_unit, verdict, found):
    if run_file is not None:
        (tmp_path / "kernel/mm/ksm").mkdir(parents=True)
        (tmp_path / "kernel/mm/ksm/run").write_text(f"{run_file}\n")

    finding = host_check.check_ksm(lambda unit: unit == active_unit, tmp_path)

    assert finding.verdict is verdict
    assert found in finding.found


def test_each_gpu_gets_a_finding(tmp_path, monkeypatch):
    monkeypatch.setattr("fleet.sysfs.ROOT", tmp_path)
    add_device(tmp_path, "0000:01:00.0", GPU, "nvidia", group=1)
    add_device(tmp_path, "0000:01:00.1", AUDIO, "snd_hda_intel", group=1)
    add_device(tmp_path, "0000:02:00.0", GPU, "nvidia", group=2)
    cards = (
        ReportedUnit(uuid="GPU-1", details={"pci_bus_id": "0000:01:00.0"}),
        ReportedUnit(uuid="GPU-2", details={"pci_bus_id": "0000:02:00.0", HELD_BY: CardHolder.PERSISTENCE}),
        ReportedUnit(uuid="GPU-3"),
    )

    findings = host_check.check_gpus(lambda: GpuReading(cards))

    assert [(finding.verdict, finding.found) for finding in findings] == [
        (Verdict.OK, "GPU GPU-1 can be passed to a guest: 0000:01:00.0, 0000:01:00.1"),
        (Verdict.FAILED, "GPU 0000:02:00.0 is held by persistence mode"),
        (Verdict.FAILED, "GPU GPU-3 is not on the PCI bus"),
    ]


def failures(folder, qemu=THIS_USER):
    findings = storage_check.check_storage(folder, qemu, is_shared=True)
    return [f"{finding.found}; {finding.remedy}" for finding in findings if finding.verdict is Verdict.FAILED]


@pytest.mark.parametrize(
    ("kind", "options", "problem"),
    [
        ("nfs4", "rw,vers=4.2,local_lock=none", None),
        ("nfs", "rw,vers=3,local_lock=none", "NFS 3"),
        ("nfs", "rw,vers=3,nolock", "locks: nolock"),
        ("nfs4", "rw,vers=4.2,local_lock=posix", "locks: local_lock=posix"),
    ],
)
def test_mount_must_share_its_locks(tmp_path, monkeypatch, kind, options, problem):
    monkeypatch.setattr(storage_check, "mount_of", lambda _path: SimpleNamespace(fstype=kind, opts=options))

    found = failures(tmp_path)

    assert [problem in failure for failure in found] == ([True] if problem else [])
    assert list(tmp_path.iterdir()) == []


def test_file_system_that_ignores_locks_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(storage_check.fcntl, "fcntl", lambda *_: None)
    [failure] = failures(tmp_path)
    assert "grants two locks" in failure


def test_squashed_root_fails(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "fchown", refuse)
    [failure] = failures(tmp_path)
    assert "no_root_squash" in failure


def test_folder_that_qemu_cannot_enter_fails(tmp_path):
    tmp_path.chmod(0o700)
    first, *_ = storage_check.check_storage(tmp_path, STRANGER, is_shared=False)
    assert (first.verdict, first.found.startswith("QEMU cannot pass through")) == (Verdict.FAILED, True)


@pytest.mark.parametrize(
    ("host", "why"), [(None, "it needs libvirt"), (EMULATING, "libvirt names no separate user for QEMU")]
)
def test_skipped_ownership_has_its_true_reason(tmp_path, host, why):
    first, *_ = storage_check.check_storage(tmp_path, None, is_shared=False, has_libvirt=host is not None)
    assert (first.verdict, first.found) == (Verdict.SKIPPED, why)


@pytest.mark.parametrize(
    ("closed", "verdict"), [((), Verdict.WARNING), (("dmz",), Verdict.FAILED), (("dmz", "old"), Verdict.WARNING)]
)
def test_second_name_fails_only_if_it_opens_a_closed_network(closed, verdict):
    assert host_check.check_second_name(["dmz", "old"], closed).verdict is verdict


def test_command_goes_on_without_libvirt_and_api(tmp_path, capsys):
    config = tmp_path / "config"
    uri = f"qemu+unix:///system?socket={tmp_path}/none"
    config.write_text(f'LIBVIRT_URI="{uri}"\nINSTANCES_PATH={tmp_path}\nNODE_STORAGE=nfs\n')

    code = run(["--json", "node", "check", "--config", str(config)])

    verdicts = {item["check"]: item["verdict"] for item in json.loads(capsys.readouterr().out)["items"]}
    assert (code, verdicts["libvirt"], verdicts["kvm"], verdicts["locking"]) == (1, "failed", "skipped", "ok")
    assert verdicts["ksm"] in {"ok", "warning"}


def test_skipped_locking_speaks_only_of_the_default_pool(tmp_path):
    *_, locking = storage_check.check_storage(tmp_path, None, is_shared=False)
    assert locking.verdict is Verdict.SKIPPED
    assert locking.found.endswith("no other node uses INSTANCES_PATH")
