"""Warnings about the rules of other instances, and `fleet rules check`."""

import json


def test_create_warns_and_the_check_lists_the_break_for_its_owner_only(served, owner, admin, fleet, new_name):
    node = new_name("rules")
    served.node(node)
    tags = {"role": node}
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": tags}
    body = {"cpus": 1, "memory_mb": 64, "placement": {"node": node}}
    shy = owner.post("/instances", {**body, "name": "shy", "placement_rules": [rule]}).json()
    check = ("rules", "check", "--namespace", owner.get(f"/instances/{shy['uuid']}").json()["namespace"])
    assert "warnings" not in shy
    assert fleet(*check).code == 0

    noisy = owner.post("/instances", {**body, "name": "noisy", "tags": tags}).json()
    flags = ("--cpus", "1", "--memory", "64", "--node", node)
    assert fleet("instance", "create", f"{node}-shy", *flags, "--rules", json.dumps([rule])).code == 0
    foreign = fleet("instance", "create", f"{node}-noisy", *flags, "--tag", f"role={node}")

    assert noisy["warnings"] == ["by arriving, it breaks a rule of instance shy: placement_rules[0]"]
    assert f"warning: by arriving, it breaks a rule of instance {node}-shy" in foreign.err
    (broken,) = owner.get("/rules/check").json()["items"]
    assert (broken["instance"], broken["node"], broken["rule"]) == (shy["uuid"], node, rule)
    assert broken["neighbours"] == [{"uuid": noisy["uuid"], "name": "noisy"}]
    assert owner.get("/rules/check?namespace=system").status_code == 404
    assert admin.get("/rules/check?limit=1").json()["next_cursor"] == "1"
    listed = fleet(*check)
    assert listed.code == 1
    assert listed.out.splitlines()[1].split()[-2:] == ["placement_rules[0]", "noisy"]


def test_constraint_on_a_misspelled_tag_or_label_warns(served, owner, admin, new_name):
    node = new_name("slips")
    served.node(node)
    assert admin.call("PUT", f"/nodes/{node}", {"labels": {"aisle": node}}).status_code == 200
    body = {"cpus": 1, "memory_mb": 64, "placement": {"node": node}}
    owner.post("/instances", {**body, "name": "db", "tags": {"duty": "db"}})
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": {"duty": "DB"}}
    on_label = {"resource": "metal_server", "operator": "has_not", "tags": {"Aisle": node}}
    warning = "no instance has the tag 'duty=DB', so the constraint on it matches nothing; did you mean 'duty=db'?"

    created = owner.post("/instances", {**body, "name": "web", "placement_rules": [rule]}).json()
    explained = owner.post("/placements/explain", {**body, "affinity": {"prefer_without_tag": ["duty=DB"]}}).json()
    updated = owner.call("PATCH", f"/instances/{created['uuid']}", {"placement_rules": [rule, rule]}).json()
    foreign = admin.post("/placements/explain", {**body, "placement_rules": [rule, on_label]}).json()

    assert created["warnings"] == explained["warnings"] == updated["warnings"] == [warning]
    [of_label] = foreign["warnings"]  # and none about the tags of another namespace
    assert of_label.endswith(f"did you mean 'aisle={node}'?")
