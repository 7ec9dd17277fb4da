"""`fleet capacity --survive` on a ledger."""

from types import SimpleNamespace

import pytest

from fleet.cli.capacity.loss_report import show_survival
from fleet.cli.printing.output import Output, OutputFormat
from fleet.model.errors import Conflict, NotFound
from fleet.services.tasks import loss_report
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup
from tests.support.services.reschedule_setup import running


@pytest.fixture
def ctx(db):
    context = placement_setup.context(db)
    for name, cpus, used in (("a", 10, 5), ("b", 4, 1)):
        placement_setup.node(db, context, name, cpus=cpus)
        running(context, {"name": f"on-{name}", "cpus": used, "placement": {"node": name}})
    return context


def test_command_joins_the_pages(ctx, monkeypatch, capsys):
    monkeypatch.setattr(loss_report, "PAGE_SECONDS", 0)
    assert loss_report.report(ctx, "node", 9)["next_cursor"] == "a"

    def get(_path, survive, cursor="", node=None):
        return loss_report.report(ctx, survive, 9, cursor, node)

    show_survival(
        SimpleNamespace(output=Output(OutputFormat.HUMAN), api=SimpleNamespace(get=get)), "node", None, everything=False
    )

    assert capsys.readouterr().out.splitlines()[:3] == [
        "No: the loss of a leaves 1 of its 1 instances without a destination.",
        "Instances with a local disk: 2. They lose their data and can only be rebuilt.",
        "SURVIVE=node is off. Its reserve lacks 2 vCPUs.",
    ]


def test_pinned_instance_has_a_destination_unless_it_is_adopted(db, ctx):
    assert loss_report.report(ctx, "node", 9, node="b")["survives"]
    fleet_setup.execute(db, "UPDATE instances SET origin = 'adopted'")
    assert "adopted" in loss_report.report(ctx, "node", 9, node="b")["items"][0]["instances"][0]["why"]


def test_unknown_node_and_missing_racks_are_errors(ctx):
    with pytest.raises(NotFound):
        loss_report.report(ctx, "node", 9, node="absent")
    with pytest.raises(Conflict, match="no node has the label rack"):
        loss_report.report(ctx, "rack", 9)
