import pytest

from fleet.model.condition import Condition, ConditionKind, Severity
from fleet.model.fence_devices import FenceDevice
from fleet.services.conditions import host_names

DEVICES = {
    "hv1": FenceDevice("fence_ipmilan", {}, runs={"mariadb": "192.0.2.1", "redis": "2001:db8::1"}),
    "hv2": FenceDevice("fence_ipmilan", {}, runs={"mariadb": "hv2"}),
}


def named(text):
    found = Condition(kind=ConditionKind.GALERA_MEMBER_LOST, severity=Severity.WARNING, sentence=text, next_step=text)
    (condition,) = host_names.named(lambda: [found], DEVICES)
    assert condition.sentence == condition.next_step
    return condition.sentence


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("The member 192.0.2.1:3306 is down.", "The member 192.0.2.1:3306 (hv1) is down."),
        ("It needs 192.0.2.1: no majority.", "It needs 192.0.2.1 (hv1): no majority."),
        ("Bring back 192.0.2.1:26379.", "Bring back 192.0.2.1:26379 (hv1)."),
        ("Bring back 2001:db8::1:6379; look.", "Bring back 2001:db8::1:6379 (hv1); look."),
    ],
)
def test_known_address_gets_its_hosts_name(text, expected):
    assert named(text) == expected


@pytest.mark.parametrize("text", ["192.0.2.12:3306", "hv2:3306", "https://192.0.2.1:8080", "`ping 192.0.2.1 -c1`"])
def test_other_text_stays(text):
    assert named(text) == text
