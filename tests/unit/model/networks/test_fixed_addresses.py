"""Fixed addresses in a request, in `--network` and in a request file."""

import re

import pydantic
import pytest

from fleet.cli.commands.placement import InstanceOptions
from fleet.cli.outcome import Misused
from fleet.model.errors import InvalidRequest
from fleet.model.request import InstanceRequest, parse_placement_request

FULL = "lan,address=192.0.2.50/24,gateway=192.0.2.1,dns=192.0.2.1,address=2001:DB8:0::50/64,mac=02-00-00-AB-CD-EF"
STORED = {
    "mac": "02:00:00:ab:cd:ef",
    "addresses": ["192.0.2.50/24", "2001:db8::50/64"],
    "gateways": ["192.0.2.1"],
    "dns": ["192.0.2.1"],
}
AS_MAP = """
  - name: lan
    address: [192.0.2.50/24, "2001:db8::50/64"]
    gateway: 192.0.2.1
    dns: 192.0.2.1
    mac: 02:00:00:ab:cd:ef
"""


def stored(**options):
    body = InstanceOptions(cpus=1, memory=64, **options).body()
    return parse_placement_request(body).model_dump(mode="json", exclude_defaults=True, exclude={"cpus", "memory_mb"})


def test_option_is_stored_in_one_spelling():
    assert stored(network=["nat", FULL]) == {"networks": ["nat", "lan"], "fixed_addresses": {"lan": STORED}}
    assert stored(network=["nat"]) == {"networks": ["nat"]}


@pytest.mark.parametrize("entry", [f"\n  - {FULL}", AS_MAP], ids=["text", "map"])
def test_request_file_takes_the_option_or_a_map_and_the_option_replaces_it(tmp_path, entry):
    file = tmp_path / "web.yaml"
    file.write_text(f"networks:{entry}")

    assert stored(file=file) == {"networks": ["lan"], "fixed_addresses": {"lan": STORED}}
    assert stored(file=file, network=["lan"]) == {"networks": ["lan"]}


@pytest.mark.parametrize(
    "settings",
    [
        "address=192.0.2.50/32,gateway=198.51.100.1",
        "address=192.0.2.0/31,gateway=192.0.2.1",
        "address=2001:db8::50/64,gateway=fe80::1",
        "dns=2001:db8::53",
    ],
)
def test_unusual_but_working_settings_are_accepted(settings):
    assert stored(network=[f"lan,{settings}"])["fixed_addresses"]


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ("address=192.0.2.50", "needs the length of its prefix, as in 192.0.2.50/24"),
        ("address=192.0.2.500/24", "is not an IPv4 or IPv6 address"),
        ("address=192.0.2.50/33", "no valid length of a prefix"),
        ("address=192.0.2.50/0", "empty prefix"),
        ("address=192.0.2.0/24", "the subnet 192.0.2.0/24 itself"),
        ("address=192.0.2.255/24", "broadcast address"),
        ("address=127.0.0.2/8", "loopback"),
        ("address=::ffff:192.0.2.50/120", "reserved"),
        ("address=fe80::50/64", "link-local"),
        ("address=2001:db8::50%eth0/64", "zone"),
        ("address=192.0.2.50/24,address=192.0.2.50/25", "192.0.2.50 twice"),
        ("address=192.0.2.50/24,gateway=192.0.3.1", "outside 192.0.2.0/24"),
        ("address=192.0.2.50/24,gateway=192.0.2.50", "own address"),
        ("address=192.0.2.50/24,gateway=192.0.2.1,gateway=192.0.2.2", "one for IPv4 and one for IPv6"),
        ("address=192.0.2.50/24,gateway=2001:db8::1", "needs an IPv6 address"),
        ("dns=ns1.example.org", "is not an IPv4 or IPv6 address"),
        ("mac=", "is not a MAC address"),
        ("mac=01:00:5e:00:00:01", "multicast"),
        ("mac=00:00:00:00:00:00", "no interface's address"),
        ("mac=fe:00:00:00:00:01", "libvirt"),
        ("mac=02:00:00:00:00:01,mac=02:00:00:00:00:02", "only one mac"),
        ("adress=192.0.2.50/24", "known: address, gateway, dns, search, mac"),
        ("dns=192.0.2.1,192.0.2.2", "repeat a key"),
    ],
)
def test_invalid_setting_is_refused_with_its_cause(settings, problem):
    with pytest.raises((InvalidRequest, Misused), match=re.escape(problem)):
        stored(network=[f"lan,{settings}"])


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ({"networks": ["dmz"], "fixed_addresses": {"lan": STORED}}, "'lan' is not in networks"),
        ({"networks": ["lan", "dmz"], "fixed_addresses": {"lan": STORED, "dmz": STORED}}, "each MAC address once"),
        ({"networks": ["lan"], "fixed_addresses": {"lan": STORED}, "external": True}, "cannot be combined"),
    ],
)
def test_addresses_must_suit_the_rest_of_the_request(body, problem):
    with pytest.raises(InvalidRequest, match=problem):
        parse_placement_request({"cpus": 1, "memory_mb": 64, **body})


def body_of(*networks):
    return InstanceOptions(cpus=1, memory=64, network=list(networks)).body()


@pytest.mark.parametrize(
    ("lan", "problem"),
    [
        ("gateway=192.0.2.255", "the gateway 192.0.2.255 of 'lan' is the broadcast address of 192.0.2.0/24"),
        ("gateway=192.0.2.0", "the gateway 192.0.2.0 of 'lan' is the address of the subnet 192.0.2.0/24 itself"),
        ("dns=192.0.2.255", "the DNS server 192.0.2.255 of 'lan' is the broadcast address"),
        ("dns=198.51.100.0", "is the address of the subnet 198.51.100.0/24 itself"),
        ("address=192.0.2.255/32", "the address 192.0.2.255 of 'lan' is the broadcast address"),
        ("address=203.0.113.5/32,gateway=198.51.100.5", "the gateway 198.51.100.5 of 'lan' is the guest's own address"),
    ],
)
def test_address_of_no_host_is_refused_in_a_new_request_but_not_in_a_stored_one(lan, problem):
    body = body_of(f"lan,address=192.0.2.50/24,{lan}", "dmz,address=198.51.100.5/24")

    with pytest.raises(pydantic.ValidationError, match=re.escape(problem)):
        InstanceRequest.model_validate(body)
    assert parse_placement_request(body).fixed_addresses


@pytest.mark.parametrize(
    "settings",
    [
        "address=192.0.2.1/31,gateway=192.0.2.0",
        "address=192.0.2.50/23,gateway=192.0.2.255",
        "address=2001:db8::50/64,gateway=2001:db8::",
        "address=192.0.2.50/24,dns=192.0.2.50",
    ],
)
def test_host_that_only_looks_special_is_accepted(settings):
    assert InstanceRequest.model_validate(body_of(f"lan,{settings}")).fixed_addresses


def test_search_domains_are_stored_in_order():
    assert stored(network=["lan,search=Shop.Example.org.,search=example.org"])["fixed_addresses"] == {
        "lan": {"search": ["shop.example.org", "example.org"]}
    }


@pytest.mark.parametrize(
    ("domain", "remedy"),
    [
        ("a.org b.org", "repeat search="),
        ("büro.example", "xn--"),
        ("192.0.2.1", "example.org"),
        ("a..b", "example.org"),
    ],
)
def test_invalid_search_domain_is_refused_with_its_form(domain, remedy):
    with pytest.raises(InvalidRequest, match=remedy):
        stored(network=[f"lan,search={domain}"])
