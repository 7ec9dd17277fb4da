import pytest

from fleet.cli.networks.subnet_options import subnet_changes
from fleet.cli.outcome import Misused

NOTHING = {"subnet": [], "gateway": [], "range": []}
IPV4 = {"subnet": "192.0.2.0/24", "gateway": "192.0.2.1", "range": "192.0.2.10-192.0.2.20"}
IPV6 = {"subnet": "fd00::/64", "gateway": "fd00::1", "range": "fd00::10-fd00::20"}
SECOND = {f"second_{setting}": value for setting, value in IPV6.items()}
BOTH = IPV4 | SECOND


def test_values_are_paired_by_ip_version_in_any_order():
    given = {setting: [IPV6[setting], IPV4[setting]] for setting in IPV4}

    assert subnet_changes({}, given | {"subnet": [IPV4["subnet"], IPV6["subnet"]]}) == BOTH
    assert subnet_changes(IPV4, given) == SECOND


def test_value_changes_only_its_ip_version():
    assert subnet_changes(BOTH, NOTHING | {"range": ["fd00::5-fd00::99"]}) == {"second_range": "fd00::5-fd00::99"}


def test_single_subnet_of_the_other_version_replaces_with_a_warning(capsys):
    assert subnet_changes(IPV4, {setting: [value] for setting, value in IPV6.items()}) == IPV6
    assert "replaces 192.0.2.0/24" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("cleared", "changes"),
    [
        ("ipv6", dict.fromkeys(SECOND)),
        ("ipv4", IPV6 | dict.fromkeys(SECOND)),
        ("range", {"range": None, "second_range": None}),
    ],
)
def test_clear_removes_an_ip_version_or_a_setting_of_both(cleared, changes):
    assert subnet_changes(BOTH, NOTHING, [cleared]) == changes


@pytest.mark.parametrize("setting", IPV4)
def test_two_values_of_one_ip_version_are_refused(setting):
    with pytest.raises(Misused, match=f"one {setting} of each IP version"):
        subnet_changes({}, NOTHING | {setting: [IPV4[setting], IPV4[setting].replace("192.0.2", "198.51.100")]})


def test_cleared_version_takes_no_value():
    with pytest.raises(Misused, match="cannot be combined"):
        subnet_changes(BOTH, NOTHING | {"gateway": ["fd00::2"]}, ["ipv6"])
