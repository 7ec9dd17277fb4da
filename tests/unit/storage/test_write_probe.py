"""Write probes."""

from fleet.storage.write_probe import write_and_read_back


def test_write_probe_leaves_no_file(tmp_path):
    write_and_read_back(str(tmp_path))

    assert list(tmp_path.iterdir()) == []
