"""A renewal that overlaps a refresh. `tests/e2e/access/test_tls.py` has a real API."""

from fleet.api.certificate import ServedCertificate
from tests.support.api.certificates import write_pair


def test_files_that_change_while_they_are_read_count_at_the_next_refresh(tmp_path, monkeypatch):
    write_pair(tmp_path, 0, 3_000_000_000)
    served = ServedCertificate(tmp_path / "cert.pem", tmp_path / "key.pem")
    load = served._load

    def load_after_renewal():
        write_pair(tmp_path, 0, 4_000_000_000)
        return load()

    (tmp_path / "cert.pem").write_bytes(b"")
    with monkeypatch.context() as during_renewal:
        during_renewal.setattr(served, "_load", load_after_renewal)
        served.refresh()
    assert served.expiry() == 3_000_000_000

    served.refresh()
    assert served.expiry() == 4_000_000_000
