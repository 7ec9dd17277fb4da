"""The cause that a failed copy reports."""

from unittest.mock import Mock

import pytest

from fleet.agent.moves import migrate
from fleet.model.domains.domain import StopCause
from fleet.model.domains.driver_errors import refused
from fleet.model.operations.operation import MigrationStep

SYMPTOM = "libvirt: internal error: missing block job data for disk root"


@pytest.mark.parametrize(
    ("was_running", "cause", "problem"),
    [
        (True, StopCause.GUEST, "the guest powered off"),
        (True, StopCause.FORCED, "the guest was stopped"),
        (True, StopCause.CRASHED, "the guest crashed"),
        (True, None, SYMPTOM),
        (False, StopCause.FORCED, SYMPTOM),
    ],
)
def test_failure_names_the_end_of_a_running_guest(was_running, cause, problem):
    attempt = Mock(instance_uuid="1", leased=Mock(pools=()))
    attempt.begin.return_value = Mock(step=MigrationStep.COPY, running=was_running, sleeping=False, must_be_off=False)
    attempt.driver.migrate.side_effect = refused(SYMPTOM)
    attempt.driver.domains.return_value = [Mock(uuid="1", stopped_by=cause)]

    migrate.run(attempt)

    assert attempt.call.call_args.args[1].startswith(problem)
