import pytest

from fleet.cli.guest_import.card_map import MappedCards, map_cards
from fleet.cli.guest_import.source_guest import GuestCard
from fleet.cli.outcome import Misused
from fleet.client.records import Network

MAC = "bc:24:11:00:00:01"
PLAIN = GuestCard(key="net0", model="virtio", mac=MAC, network="vmbr0")
TAGGED = GuestCard(key="net1", model="virtio", mac="bc:24:11:00:00:02", network="vmbr0", vlan=20)


def network(**fields: object) -> Network:
    unused = dict.fromkeys(("subnet", "gateway", "addresses_total", "addresses_used", "addresses_free"))
    usual = {"name": "office", "node_network": "lan", "range": "192.0.2.50-192.0.2.99", "filter": True, "dns": []}
    return Network.of(
        {**unused, **usual, "namespaces": [], "warnings": [], "created_at": "2027-01-01T00:00:00Z", **fields}
    )


def mapped(cards: list[GuestCard], *maps: str, is_admin: bool = True) -> MappedCards:
    return map_cards(cards, maps, [], is_admin=is_admin)


def test_map_of_a_bridge_does_not_cover_its_vlans() -> None:
    [problem] = mapped([PLAIN, TAGGED], "vmbr0=lan").problems
    assert "--map 'vmbr0.20=NETWORK'" in problem

    result = mapped([PLAIN, TAGGED], "vmbr0.20=dmz", "vmbr0=lan", "vmbr9=unused")
    assert (list(result.cards.items()), result.problems) == ([("lan", PLAIN), ("dmz", TAGGED)], [])


def test_only_the_admin_keeps_mac_addresses() -> None:
    as_admin = mapped([PLAIN], "vmbr0=lan,address=192.0.2.5/24")
    assert (as_admin.fixed_addresses, as_admin.warnings) == ({"lan": {"mac": MAC, "addresses": ["192.0.2.5/24"]}}, [])
    assert mapped([PLAIN], "vmbr0=lan,mac=02:00:00:00:00:09").fixed_addresses["lan"] == {"mac": "02:00:00:00:00:09"}

    as_tenant = mapped([PLAIN], "vmbr0=lan", is_admin=False)
    assert as_tenant.fixed_addresses == {}
    assert as_tenant.warnings == ["the MAC address of net0 changes; only the admin's import keeps it"]


def test_two_cards_cannot_share_a_network_unless_one_is_dropped() -> None:
    second = GuestCard(key="net1", model="e1000", network="vmbr0")
    assert "net0 and net1 would both join lan" in mapped([PLAIN, second], "vmbr0=lan").problems[0]

    result = mapped([PLAIN, second], "vmbr0=lan", "net1=")
    assert (result.cards, result.problems, len(result.dropped)) == ({"lan": PLAIN}, [], 1)


def test_guest_gets_no_connection_that_it_did_not_have() -> None:
    unplugged = GuestCard(key="net0", model="virtio", network="vmbr0", is_connected=False)
    assert "needs a network card" in mapped([unplugged], "vmbr0=lan").problems[0]
    assert mapped([unplugged], "net0=lan").cards == {"lan": unplugged}
    assert "--map new=NETWORK" in mapped([], "vmbr0=lan").problems[0]
    assert list(mapped([], "new=lan").cards) == ["lan"]


def test_port_group_may_hold_an_equals_sign_a_comma_and_a_separate_accent() -> None:
    card = GuestCard(key="ethernet0", model="vmxnet3", network="VLAN=20, Bu\u0308ro")
    assert list(mapped([card], "VLAN=20, Büro=lan").cards) == ["lan"]


@pytest.mark.parametrize("maps", [["lan"], ["vmbr0=lan", "vmbr0=dmz"], ["vmbr0=lan,colour=red"]])
def test_malformed_map_is_a_usage_error(maps: list[str]) -> None:
    with pytest.raises(Misused, match="--map"):
        mapped([PLAIN], *maps)


@pytest.mark.parametrize(
    ("target", "fields", "is_cut_off"),
    [
        ("office", {}, True),
        ("lan", {}, True),
        ("office,address=192.0.2.5/24", {}, False),
        ("office", {"filter": False}, False),
        ("office", {"range": None}, False),
        ("dmz", {}, False),
    ],
)
def test_filter_that_would_cut_the_guest_off_is_named(target: str, fields: dict, is_cut_off: bool) -> None:
    warnings = map_cards([PLAIN], [f"vmbr0={target}"], [network(**fields)], is_admin=True).warnings

    assert ["cuts the guest off" in warning for warning in warnings] == ([True] if is_cut_off else [])
