"""Fixed addresses through the API and the command line."""

import re

from tests.support.api.served import assert_problem

WORKER = {"version": "libvirt 9.0", "networks": ["lan"]}
SMALL = {"cpus": 1, "memory_mb": 64, "networks": ["lan"]}


def test_only_the_admin_names_an_address_and_only_once(served, owner, admin, fleet, new_name):
    node = new_name("addresses")
    served.node(node, worker=WORKER)
    name = new_name("web")
    network = "lan,address=192.0.2.50/24,gateway=192.0.2.1,mac=02:00:00:12:34:56"
    body = SMALL | {"placement": {"node": node}, "fixed_addresses": {"lan": {"addresses": ["192.0.2.50/24"]}}}

    for path in ("/instances", "/placements/explain"):
        assert_problem(owner.post(path, body), 403, "forbidden")
    made = fleet("instance", "create", name, "--cpus", "1", "--memory", "64", "--node", node, "--network", network)
    assert made.code == 0, made.err
    assert_problem(admin.post("/instances", body), 409, "address_taken")
    assert_problem(admin.post("/instances", body | {"fixed_addresses": {"lan": {"mac": "x"}}}), 400, "invalid_request")

    shown = dict(re.findall(r"^(\S+) +(.*)$", fleet("instance", "show", name).out, re.MULTILINE))
    assert (shown["networks"], shown["fixed_addresses"]) == ("lan", network)
