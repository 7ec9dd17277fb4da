"""The work folders of disk imports."""

import shutil

from fleet.cli.disk_import.work_folders import new_folder


def test_import_sweeps_only_the_folder_of_a_dead_import(tmp_path):
    foreign = tmp_path / "fleet-import-sources"
    foreign.mkdir()
    with new_folder(tmp_path) as running:
        shutil.copytree(running, tmp_path / "fleet-import-crashed")
        with new_folder(tmp_path) as later:
            assert set(tmp_path.iterdir()) == {foreign, running, later}
    assert list(tmp_path.iterdir()) == [foreign]
