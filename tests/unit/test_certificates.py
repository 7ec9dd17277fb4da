"""The expiry of a machine's certificates."""

import shutil
import time
from pathlib import Path

import pytest

from fleet.certificates import earliest_expiry
from fleet.hypervisor.libvirt.pki import certificate_paths
from tests.support.api.certificates import certificate_until, write_pair

DAY = 86_400
STOCK_END = 4_000_000_000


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


def with_stock(folder: Path, days_left: int, lifetime_days: int = 730) -> int:
    end = int(time.time()) + days_left * DAY
    write_pair(folder, end - lifetime_days * DAY, end)
    shutil.copy(folder / "cert.pem", folder / "loaded.pem")
    (folder / "last.pem").write_bytes(certificate_until(STOCK_END))
    return end


@pytest.mark.parametrize(("lifetime_days", "days_left"), [(730, 31), (60, 6)])
def test_stock_counts_until_the_switch_is_overdue(tmp_path: Path, lifetime_days: int, days_left: int) -> None:
    link = tmp_path / "servercert.pem"
    link.symlink_to("cert.pem")

    with_stock(tmp_path, days_left, lifetime_days)
    assert earliest_expiry([link]) == STOCK_END

    end = with_stock(tmp_path, days_left - 2, lifetime_days)
    assert earliest_expiry([link]) == end


def test_switch_without_a_reload_does_not_end_the_warning(tmp_path: Path) -> None:
    end = with_stock(tmp_path, days_left=29)
    write_pair(tmp_path, end - 180 * DAY, end + 550 * DAY)

    assert earliest_expiry([tmp_path / "cert.pem"]) == end


def test_own_certificate_beside_a_stock_counts_with_its_own_end(tmp_path: Path) -> None:
    with_stock(tmp_path, days_left=700)
    (tmp_path / "servercert.pem").write_bytes(certificate_until(3_900_000_000))

    assert earliest_expiry([tmp_path / "servercert.pem"]) == 3_900_000_000
