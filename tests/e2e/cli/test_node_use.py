"""`fleet node use` narrows the list of instances and never pins a create."""


def test_selected_node_narrows_the_list_and_does_not_pin(served, fleet, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    served.node("scope-open")
    served.node("scope-shut")
    fleet("node", "cordon", "scope-shut")
    create = ("instance", "create", "--cpus", "1", "--memory", "64M")

    def listed(*more):
        return len(fleet("instance", "list", "--search", "SCOPED", "--json", *more).json["items"])

    assert fleet("node", "use", "scope-shut").code == 0
    assert [fleet("node", "use", *words).code for words in (["absent"], ["a b"], ["a", "--clear"])] == [1, 2, 2]
    assert fleet("node", "use", "--json").json == {"node": "scope-shut"}
    pinned = fleet(*create, "scoped-pinned", "--host", "scope-open")
    assert "--node pins the instance to scope-open" in pinned.err
    assert "does not pin" not in pinned.err
    assert (listed(), listed("--all"), listed("--node", "scope-open")) == (0, 1, 1)
    assert fleet(*create, "scoped-free").err.splitlines()[0] == (
        'note: create is orchestrator-scheduled; the active host "scope-shut" does not pin placement'
        " (pass --host scope-shut to pin it)"
    )
    fleet("node", "use", "--clear")
    assert listed() == 2
