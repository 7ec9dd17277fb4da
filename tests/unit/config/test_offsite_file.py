"""The file that the role sf_offsite writes."""

import pytest

from fleet.config.offsite_file import read_offsite_file
from fleet.model.config.config_value import ConfigError


def test_restic_gets_its_variables_and_missing_counts_have_defaults(tmp_path):
    path = tmp_path / "offsite"
    path.write_text("RESTIC_REPOSITORY=/srv/copy\nRESTIC_PASSWORD='a $b'\nhttps_proxy=proxy\nOFFSITE_KEEP_WEEKLY=0\n")

    file = read_offsite_file(path)

    assert file.variables.items() >= {"RESTIC_PASSWORD": "a $b", "https_proxy": "proxy"}.items()
    assert file.kept == {"daily": 7, "weekly": 0, "monthly": 6}


def test_all_problems_are_named(tmp_path):
    path = tmp_path / "offsite"
    with pytest.raises(ConfigError, match="set sf_offsite_repository"):
        read_offsite_file(path)
    path.write_text("RESTIC_REPOSITORY=/srv/copy\nOFFSITE_KEEP_DAILY=-1\n")

    with pytest.raises(ConfigError) as refusal:
        read_offsite_file(path)

    assert [problem.key for problem in refusal.value.problems] == ["RESTIC_PASSWORD", "OFFSITE_KEEP_DAILY"]
