"""The expiry of a machine's certificates."""

from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.pki import certificate_paths
from fleet.measure.certificates import earliest_expiry
from tests.support.certificates import certificate_until


def test_first_expiry_of_all_files_and_chains_counts(tmp_path: Path) -> None:
    (tmp_path / "single.pem").write_bytes(certificate_until(3000))
    (tmp_path / "chain.pem").write_bytes(certificate_until(4000) + certificate_until(2000))

    assert earliest_expiry([tmp_path / "single.pem", tmp_path / "absent.pem", tmp_path / "chain.pem"]) == 2000


def test_machine_without_certificates_has_no_expiry(tmp_path: Path) -> None:
    assert earliest_expiry([tmp_path / "absent.pem"]) is None


def test_damaged_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "cut.pem").write_bytes(certificate_until(3000)[:100])

    with pytest.raises(ValueError, match=r"cut\.pem holds no valid certificate"):
        earliest_expiry([tmp_path / "cut.pem"])


def test_migration_uri_says_which_files_count() -> None:
    assert Path("/etc/pki/qemu/server-cert.pem") in certificate_paths("qemu+tls://h1/system")
    assert Path("/srv/pki/clientcert.pem") in certificate_paths("qemu+tls://h1/system?pkipath=/srv/pki")
    assert certificate_paths("qemu+unix:///session?socket=/run/libvirt.sock") == []
