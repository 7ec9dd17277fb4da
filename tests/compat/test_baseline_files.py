import pytest

from tests.compat import baseline_files


def test_released_baselines_are_unchanged():
    stored = {baseline_files.digest_line(path) for path in baseline_files.matching("*")}

    assert stored == set(baseline_files.DIGESTS.read_text().splitlines())


def test_baseline_is_never_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(baseline_files, "DIGESTS", tmp_path / "SHA256SUMS")
    script = tmp_path / "r0099-sqlite.sql"
    baseline_files.add(script, "released")

    with pytest.raises(FileExistsError):
        baseline_files.add(script, "rebuilt")

    assert baseline_files.read(script) == "released"
