"""What the command line says about logging in."""

from types import SimpleNamespace

import pytest

from fleet.cli.instance_text import print_login, warn_if_moved_to_simulated
from fleet.cli.output import Output, OutputFormat
from fleet.model.trial_node import TRIAL_LABELS

INSTANCE = {"uuid": "u", "name": "web", "namespace": "system", "state": "running", "node": "n1", "image": "tiny"}


@pytest.mark.parametrize("source", [{}, {"ssh_keys": ["key"]}, {"user_data_sha256": "00"}, {"snapshot": "s"}])
def test_ssh_is_offered_only_if_the_guest_may_have_a_key(source, capsys):
    guest = {**INSTANCE, "machine": "pc-q35-7.2", "ports": {"22": "127.0.0.1:40001"}, **source}

    print_login(SimpleNamespace(output=Output(OutputFormat.HUMAN)), guest)

    expected = "Log in: ssh -p 40001 root@127.0.0.1" if source else "fleet instance console web --attach"
    assert capsys.readouterr().out.rstrip().endswith(expected)


@pytest.mark.parametrize(("first_node", "warns"), [(None, True), ("host-a", True), ("n1", False)])
def test_create_that_reaches_a_simulated_node_later_warns(first_node, warns, capsys):
    answers = {"/nodes/n1": {"backend": "simulated", "labels": TRIAL_LABELS}}

    warn_if_moved_to_simulated(SimpleNamespace(api=answers), INSTANCE, first_node)

    assert ("no real guest" in capsys.readouterr().err) is warns
