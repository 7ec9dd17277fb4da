"""What a refused move says, and where a create with an image goes, in a fleet of real and simulated nodes."""

from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.placement.choice import as_tried, choose
from fleet.placement.explain.counterfactuals import remedies
from fleet.placement.pipeline import decide
from fleet.services.scheduling.redaction import tenant_summary
from tests.documents import a_node
from tests.unit.placement.decisions import decision_on, request_of, view_of

SIMULATED = [a_node(name=f"sim-{number}", backend="simulated") for number in (1, 2)]
IMAGE = {"image": "tiny", "image_needs": {"size_mb": 30}}


def real(name, **more):
    return a_node(name=name, backend="libvirt", worker=True, blobs_free_gb=100, **more)


def test_refused_migration_names_its_reasons_and_only_remedies_that_a_guest_can_use():
    nodes = [real("host-a"), real("host-b", scheduling="cordoned"), *SIMULATED]
    view = view_of(*nodes, instances=[{"uuid": "i1", "node": "host-a"}])
    request = request_of(reason="migrate", instance="i1", destinations=["host-a", "host-b"], **IMAGE)

    decision = decide(request, view, 0)

    counts = (
        "0 of 4 nodes fit: 1 scheduling_state (an operator cordoned the node), "
        "2 cannot receive this instance, 1 is its current node"
    )
    assert decision.summary == f"{counts}; a guest of a real node cannot move to the 2 simulated nodes"
    assert decision.counts == {"scheduling_state": {"migration_source": 1, "not_a_destination": 2, "cordoned": 1}}
    assert tenant_summary(decision.summary, decision.as_dict()) == f"no_schedulable_nodes; {counts}"
    uncordon, register = remedies(request, view, 0)
    assert uncordon.text == "Uncordon host-b: then host-b fits."
    assert register.text.startswith("Register a node")


def test_create_with_a_registered_image_leaves_out_simulated_nodes_while_a_real_one_fits():
    decision = decision_on(*SIMULATED, real("host-a"), **IMAGE)
    choice = choose(decision)
    assert (choice.best, len(choice.passed_over[WalkOutcome.SIMULATED])) == (decision.evidence.names.index("host-a"), 2)
    assert as_tried(decision).ranked == ("host-a",)

    closed = decision_on(*SIMULATED, real("host-a", scheduling="cordoned"), **IMAGE)
    without_image = decision_on(*SIMULATED, real("host-a"))
    external = decision_on(*SIMULATED, real("host-a"), **IMAGE, external=True)
    assert [len(as_tried(other).ranked) for other in (closed, without_image, external)] == [2, 3, 3]


def test_named_destinations_can_be_widened_to_the_nodes_of_the_same_kind():
    nodes = [real("host-a"), real("host-b", scheduling="cordoned"), real("host-c"), *SIMULATED]
    view = view_of(*nodes, instances=[{"uuid": "i1", "node": "host-a"}])
    request = request_of(reason="migrate", instance="i1", destinations=["host-b"], **IMAGE)

    texts = [remedy.text for remedy in remedies(request, view, 0)]

    assert texts == ["Allow any destination: then host-c fits.", "Uncordon host-b: then host-b fits."]
