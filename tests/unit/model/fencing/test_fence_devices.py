"""`fallbacks` in the fence file."""

import pytest

from fleet.model.config.config_value import ConfigError
from fleet.model.fencing.fence_devices import parse_devices


def outlet(plug, **options):
    return {"agent": "fence_apc", "options": {"ip": "pdu", "plug": plug, "password": "s3cret", **options}}


def parse(fallbacks):
    return parse_devices({"nodes": {"n1": outlet("1"), "n2": outlet("2") | {"fallbacks": fallbacks}}}, "")


def test_node_may_reach_one_device_in_two_levels():
    entry = parse([[outlet("2"), outlet("3")]])["n2"]
    assert [len(level) for level in entry.levels] == [1, 2]
    assert "s3cret" not in repr(entry)


@pytest.mark.parametrize(
    ("fallbacks", "problem"),
    [
        ([outlet("3"), outlet("4")], "each level a list"),
        ([[]], "each level a list"),
        ([[outlet("1")]], "same address and plug as n1"),
        ([[outlet("3"), outlet("3")]], "one device twice"),
        ([[outlet("3", missing_as_off=True)]], "fallback 1, device 1: the option `missing_as_off`"),
    ],
)
def test_unsafe_fallbacks_are_refused(fallbacks, problem):
    with pytest.raises(ConfigError, match=problem):
        parse(fallbacks)


@pytest.mark.parametrize(
    ("options", "name"),
    [({"plug": "3, 4,"}, "plug"), ({"port": "3,4"}, "port"), ({"plug": "3;4", "plug-separator": ";"}, "plug")],
)
def test_each_plug_of_a_list_is_a_device_of_its_level(options, name):
    pdu = {"agent": "fence_apc", "options": {"ip": "pdu", **options}}

    levels = parse_devices({"nodes": {"n1": pdu | {"fallbacks": [[pdu]]}}}, "")["n1"].levels

    assert [[device.options[name] for device in level] for level in levels] == [["3", "4"], ["3", "4"]]
    assert [level[1].position for level in levels] == ["plug 2 of 2", "fallback 1, device 1, plug 2 of 2"]


def test_ceph_is_a_last_level_that_cuts_no_power():
    ceph = {"agent": "ceph"}
    nodes = {"n1": ceph, "n2": ceph, "n3": outlet("3") | {"fallbacks": [[ceph]]}, "n4": outlet("4")}
    entries = parse_devices({"nodes": nodes}, "").values()
    assert [len(entry.levels) for entry in entries] == [0, 0, 1, 1]
    assert [entry.ends_with_ceph for entry in entries] == [True, True, True, False]


@pytest.mark.parametrize(
    ("entry", "problem"),
    [
        ({"agent": "ceph", "fallbacks": [[outlet("1")]]}, "must be the last level"),
        (outlet("1") | {"fallbacks": [[outlet("2"), {"agent": "ceph"}]]}, "alone in it"),
        ({"agent": "ceph", "options": {"ip": "mon"}}, "takes no options"),
    ],
)
def test_misplaced_ceph_is_refused(entry, problem):
    with pytest.raises(ConfigError, match=problem):
        parse_devices({"nodes": {"n1": entry}}, "")
