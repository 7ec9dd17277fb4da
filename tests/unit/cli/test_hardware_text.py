"""How the command line reads page sizes, and draws a large cell."""

import pytest

from fleet.cli.commands.placement import InstanceOptions
from fleet.cli.hardware_text import print_hardware
from fleet.cli.output import Output, OutputFormat
from fleet.cli.sizes import InvalidValue, page_size_mb


def test_page_sizes_as_people_type_them() -> None:
    assert set(map(page_size_mb, ("2M", "2mb", " 2 MiB", "2Mi", "2", "2048kB"))) == {2}
    assert set(map(page_size_mb, ("1G", "1Gi", "1024M", "1024", "1048576kB"))) == {1024}
    assert set(map(page_size_mb, ("off", "False", "0"))) == {0}


@pytest.mark.parametrize("text", ["1", "2G", "4k", "2049k", "-2", "yes", ""])
def test_refusal_says_how_to_type_a_page_size(text: str) -> None:
    with pytest.raises(InvalidValue, match="write 2M or 1G"):
        page_size_mb(text)


def test_options_that_are_off_override_the_file_and_are_not_sent(tmp_path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text("resources: {cpus: 1, dedicated: true, huge_pages: 2M}")

    assert InstanceOptions(file=file).body() == {"cpus": 1, "dedicated": True, "huge_pages_mb": 2}
    assert InstanceOptions(file=file, dedicated=False, huge_pages=0).body() == {"cpus": 1}


def test_large_cell_fits_80_columns_and_tells_namesakes_apart(capsys) -> None:
    cores = [{"cpus": [2 * at, 2 * at + 256], "total": 2, "used": 0, "holders": []} for at in range(128)]
    for at, uuid in enumerate("xxyz"):
        holder = {"instance": uuid, "name": "db", "namespace": "ci", "incoming": uuid == "z"}
        cores[at] |= {"used": 2, "holders": [holder]}
    cell = {"number": 0, "cores": cores, "memory": None, "huge_pages": [], "device_groups": []}
    output = Output(OutputFormat.HUMAN)
    output.width = 80

    print_hardware(output, {"cells": [cell], "locked_memory": None, "problems": []})

    lines = capsys.readouterr().out.splitlines()
    assert lines[2].startswith("  cores     AABC.... ........ ")
    assert "            C ci/db (incoming): 2 threads (6, 262)" in lines
    assert max(map(len, lines)) <= 80
