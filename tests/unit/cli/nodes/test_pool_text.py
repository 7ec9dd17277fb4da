"""The table of a node's storage pools."""

import pytest

from fleet.cli.nodes.pool_text import print_pools
from fleet.cli.printing.output import Output, OutputFormat


@pytest.mark.parametrize(
    ("node_state", "cause", "shown"),
    [("active", None, "online"), ("active", "no quorum", "offline"), ("missing", None, "unknown")],
)
def test_pool_is_online_only_while_its_node_reports(node_state: str, cause: str | None, shown: str, capsys) -> None:
    pool = {"offline": cause, "storage": "ceph-1", "limit_gb": 9, "used_gb": 1, "free_gb": 8}

    print_pools(Output(OutputFormat.HUMAN), {"n1": {"state": node_state, "storage_pools": {"vms": pool}}})

    assert capsys.readouterr().out.splitlines()[2].split()[:2] == ["vms", shown]
