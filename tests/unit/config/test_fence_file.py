"""FENCE_FILE: what it may hold, and that no error shows a password."""

import pytest

from daemons import reconciler
from fleet.config.fence_file import read_fence_file
from fleet.model.config.config_value import ConfigError
from fleet.model.fencing.fence_devices import parse_devices


def problems(tmp_path, text):
    path = tmp_path / "fence.yml"
    path.write_text(text)
    with pytest.raises(ConfigError) as refused:
        read_fence_file(path)
    assert "s3cret" not in refused.value.detail
    return refused.value.detail.replace(f"{path}: ", "")


def test_values_become_the_agents_text(tmp_path):
    path = tmp_path / "fence.yml"
    path.write_text("nodes: {n1: {agent: sh, manual: true, options: {lanplus: true, ipport: 623, password: s3cret}}}")

    (device,) = read_fence_file(path).values()

    assert (device.options, device.manual) == ({"lanplus": "1", "ipport": "623", "password": "s3cret"}, True)
    assert device.agent.endswith("/bin/sh")
    assert "s3cret" not in repr(device)


def sent(agent, options):
    return parse_devices({"nodes": {"n1": {"agent": agent, "options": options}}}, "")["n1"].options


@pytest.mark.parametrize("off", [False, 0, "0", "False", "no", "OFF"])
@pytest.mark.parametrize("flag", ["ssl_insecure", "ssl-insecure", "ssl", "notls", "secure", "sudo", "port_as_ip"])
def test_flag_that_is_off_is_left_out(flag, off):
    assert sent("fence_vmware_rest", {flag: off}) == {}


@pytest.mark.parametrize(
    ("agent", "options", "expected"),
    [
        ("fence_new", {"new_flag": False}, {}),
        ("fence_new", {"new_option": "0"}, {"new_option": "0"}),
        ("fence_apc", {"power_wait": 0, "password": "no"}, {"power_wait": "0", "password": "no"}),
        ("fence_ilo4", {"lanplus": False}, {"lanplus": "0"}),
        ("/usr/sbin/fence_zvmip", {"ssl": False}, {"ssl": "0"}),
    ],
)
def test_zero_is_sent_where_the_agent_reads_it(agent, options, expected):
    assert sent(agent, options) == expected


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("s3cret", "must have `agent`"),
        ("{agent: sh, s3cret: 1}", "must have `agent`"),
        ("{options: {}}", "`agent` must be"),
        ("{agent: sh -p s3cret}", "`agent` must be"),
        ("{agent: fence_none_such}", "is not installed"),
        ("{agent: sh, manual: 'no'}", "`manual` must be true or false"),
        ("{agent: sh, options: [s3cret]}", "`options` must map"),
        ("{agent: sh, options: {password:s3cret}}", "the name of option 1"),
        ("{agent: sh, options: {password: a,s3cret}}", "the value of option 2"),
        ('{agent: sh, options: {password: "s3cret\\naction=on"}}', "must be one line"),
        ("{agent: sh, options: {password: 's3cret '}}", "must be one line"),
        ("{agent: sh, options: {password: '\"s3cret\"'}}", "must be one line"),
        ("{agent: sh, options: {port: [1]}}", "put the value of `plug` in quotes"),
        ("{agent: sh, options: {plug: '1', port: '2'}}", "option 2 repeats"),
        ("{agent: sh, options: {action: reboot}}", "is set by fleet"),
        ("{agent: sh, options: {verbose-level: 2}}", "log its password"),
        ("{agent: sh, options: {missing_as_off: 1}}", "read as off"),
    ],
)
def test_invalid_entry_is_named(tmp_path, entry, expected):
    found = problems(tmp_path, f"nodes:\n  good: {{agent: sh}}\n  bad: {entry}\n")

    assert found.startswith("nodes.bad: ")
    assert expected in found


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "must have one key"),
        ("n1: {agent: sh}", "must have one key"),
        ("nodes: {'s3cret !': {agent: sh}}", "the key of entry 1"),
        ("nodes:\n  n1: {options: {password: *s3cret}}", "line 2, column 28"),
        ("nodes:\n  n1: {options: {password: !!int s3cret}}", "is not valid YAML"),
        ("nodes:\n  n1: {agent: sh}\n  n1: {agent: sh}", "repeats a key (line 3"),
    ],
)
def test_invalid_file_is_refused(tmp_path, text, expected):
    assert expected in problems(tmp_path, text)


@pytest.mark.parametrize(
    ("first", "second", "are_twins"),
    [
        ({"ip": "bmc"}, {"ipaddr": "BMC"}, True),
        ({"ip": "bmc"}, {"ip": "bmc", "ipport": 623}, True),
        ({"ip": "bmc"}, {"port_as_ip": True, "plug": "bmc"}, True),
        ({"ip": "pdu", "plug": "1,2"}, {"ip": "pdu", "port": "02"}, True),
        ({"ip": "pdu", "plug": "1"}, {"ip": "pdu"}, True),
        ({"plug": "vm"}, {"plug": "vm"}, True),
        ({}, {}, True),
        ({"plug": "vm", "port_as_ip": False}, {"plug": "vm"}, True),
        ({"ip": "pdu", "plug": "1"}, {"ip": "pdu", "plug": "2"}, False),
        ({"ip": "a", "plug": "1"}, {"ip": "b", "plug": "1"}, False),
        ({"ip": "bmc", "ipport": 6230}, {"ip": "bmc", "ipport": 6231}, False),
        ({"status_file": "a"}, {"status_file": "b"}, False),
    ],
)
def test_two_nodes_cannot_share_address_and_plug(first, second, are_twins):
    document = {"nodes": {"n1": {"agent": "a", "options": first}, "n2": {"agent": "a", "options": second}}}
    if are_twins:
        with pytest.raises(ConfigError, match=r"nodes\.n2: has the same address and plug as n1"):
            parse_devices(document, "")
    else:
        assert len(parse_devices(document, "")) == 2


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (None, "cannot be read"),
        ("nodes: {n1: {agent: sh}, n2: {agent: sh}}", "nodes.n2: has the same address and plug as n1"),
        ("nodes: {n1: {agent: sh}}", "API_URL: not set"),
    ],
)
def test_reconciler_does_not_start_with_unusable_file(tmp_path, capsys, text, expected):
    path = tmp_path / "fence.yml"
    if text:
        path.write_text(text)
    urls = {"FLEET_DATABASE_URL": f"sqlite:///{tmp_path}/db", "FLEET_REDIS_URL": f"unix://{tmp_path}/redis"}

    assert reconciler.main(["--config", "/dev/null"], urls | {"FLEET_FENCE_FILE": str(path)}) == 2
    assert expected in capsys.readouterr().err
    assert not (tmp_path / "db").exists()
