"""What `fleet capacity` says about automatic recovery."""

from unittest.mock import Mock

from fleet.cli.capacity.recovery_forecast import print_obstacles


def printed(details, age_seconds, *, everything=False):
    output = Mock()
    obstacles = [{"node": f"n{number}", "detail": detail} for number, detail in enumerate(details)]
    print_obstacles(output, obstacles, 50, age_seconds, everything=everything)
    return [call.args[0] for call in output.text.call_args_list]


def test_nodes_with_the_same_reason_share_a_line():
    assert printed(["local disk", *["cordoned"] * 5], 3) == [
        "Nodes that would not be recovered automatically: 6 of 50, as of 3 s ago.",
        "  n1, n2, n3 and 2 more: cordoned",
        "  n0: local disk",
    ]


def test_long_list_is_cut_unless_all_are_wanted():
    details = [f"guest {number}" for number in range(30)]

    assert printed(details, 3)[-1] == "… and 20 more nodes; --all shows them"
    assert len(printed(details, 3, everything=True)) == 31


def test_disabled_recovery_takes_one_line():
    assert printed(["AUTO_EVACUATE is off"] * 50, None) == ["Automatic recovery: AUTO_EVACUATE is off."]
