"""How the command line draws a large cell."""

from fleet.cli.nodes.hardware_text import print_hardware
from fleet.cli.printing.output import Output, OutputFormat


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
