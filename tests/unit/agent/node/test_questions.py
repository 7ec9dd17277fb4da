"""A worker's answers to the control plane."""

from unittest.mock import Mock

from fleet.agent.node.questions import answer_question
from fleet.model.domains.driver_errors import StorageOffline


def test_variables_in_an_offline_pool_can_be_asked_for_again() -> None:
    driver = Mock(hand_out_variables=Mock(side_effect=StorageOffline("pool bulk does not answer")))

    answer = answer_question(lambda _node: driver, "n1", {"variables": "uuid"})

    assert answer == {"error": "pool bulk does not answer", "transient": True}
