"""`/networks`, and what a create on a cluster network answers."""

from tests.support.api.served import assert_problem

RANGE = {"subnet": "192.0.2.0/24", "range": "192.0.2.10-192.0.2.10"}


def test_network_is_restricted_opened_and_filled(served, owner, admin, fleet, new_name):
    node = new_name("host")
    vlan = new_name("vlan")
    name = new_name("prod")
    served.node(node, worker={"version": "9", "networks": ["lan", vlan], "features": ["filter"]})
    path = f"/networks/{name}"
    body = {"name": name, "node_network": vlan, "namespaces": ["system"]}
    guest = {"cpus": 1, "memory_mb": 64, "networks": [name], "placement": {"node": node}}

    assert_problem(owner.post("/networks", body), 403, "forbidden")
    for wrong in ({"namespaces": ["absent"]}, {"name": "lan"}, {"range": RANGE["range"]}):
        assert_problem(admin.post("/networks", body | wrong), 400, "invalid_request")
    assert admin.post("/networks", body).json()["addresses_free"] is None
    assert_problem(owner.get(path), 404, "not_found")
    assert name not in [network["name"] for network in owner.get("/networks").json()["items"]]
    assert_problem(owner.post("/instances", guest), 403, "forbidden")

    assert admin.call("PATCH", path, RANGE | {"namespaces": []}).json()["addresses_free"] == 1
    assert admin.post("/instances", guest).status_code == 201
    full = assert_problem(owner.post("/instances", guest), 507, "range_full")

    assert (full["network"], full["addresses_total"], full["addresses_used"]) == (name, 1, 1)
    (interface,) = admin.get(f"{path}/interfaces").json()["items"]
    assert (interface["addresses"], interface["filtered"]) == (["192.0.2.10"], True)
    assert owner.get(f"{path}/interfaces").json()["items"] == []
    assert admin.get(f"{path}/interfaces?filtered=false").json()["items"] == []
    assert_problem(admin.delete(path), 409, "conflict")
    assert f"free addresses of network {name}" in fleet("capacity", "--shape", "1x64x0", "--network", name).out
    flags = ("--cpus", "1", "--memory", "64", "--network", name)
    for command in (("instance", "create", "web", *flags), ("explain", *flags, "--exit-code")):
        refused = fleet(*command)
        assert refused.code == 1, refused.err
        assert "1 of 1 addresses are in use" in " ".join((refused.out + refused.err).split())

    ipv6 = ("--subnet", "2001:db8::/64", "--range", "2001:db8::10-2001:db8::20")
    dual = fleet("network", "update", name, "--subnet", RANGE["subnet"], *ipv6)
    assert "the change of subnet applies only to new interfaces" in dual.out + dual.err
