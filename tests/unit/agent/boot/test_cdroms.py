"""What a worker does about a CD-ROM that is slow to come, or does not come."""

from itertools import count
from unittest.mock import Mock

import pytest

from fleet.agent.boot import cdroms, stale_target
from fleet.agent.moves import migrate
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import raise_if_cancelled, refused
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.operations.operation import MigrationStep
from fleet.services.operations.boot import missing_cdroms

CDROM = Image(id="i", name="live", format=ImageFormat.ISO, arch="amd64", min_disk_gb=0, file=ImageFile("0" * 64, 1))
SPEC = DomainSpec(uuid="u", name="box", cpus=1, memory_mb=16, disk_gb=1, cdroms=(CDROM,))


@pytest.fixture
def attempt():
    """Its download outlasts the patience of a boot."""
    attempt = Mock()
    attempt.worker.monotonic.side_effect = count(step=cdroms.PATIENCE_SECONDS)
    attempt.cancelled.return_value = False
    attempt.is_interrupted.return_value = False
    attempt.driver.fetch_image.side_effect = lambda _image, _progress, cancelled: raise_if_cancelled(cancelled)
    return attempt


@pytest.fixture
def job():
    job = Mock()
    job.definition.require.return_value = SPEC
    return job


def has_ejected(attempt):
    return any(call.args[0] is missing_cdroms.eject for call in attempt.call.call_args_list)


def test_boot_does_not_wait_for_a_slow_download(attempt):
    assert cdroms.fetch_or_eject(attempt, SPEC).cdrom_in(1) is None
    assert has_ejected(attempt)


def test_move_of_a_stopped_guest_waits_for_a_slow_download(attempt, job):
    job.configure_mock(
        step=MigrationStep.PREPARE, running=False, sleeping=False, cpu_features=(), needs_variables=False
    )
    attempt.begin.return_value = job
    attempt.driver.has_local_variables.return_value = False
    attempt.driver.receive.return_value = []

    migrate.run(attempt)

    attempt.driver.receive.assert_called_once()
    assert not has_ejected(attempt)


def test_returned_guest_is_defined_anew_without_its_missing_cdrom(attempt, job):
    attempt.domain.return_value = None
    attempt.driver.fetch_image.side_effect = refused("it is not there any more")

    stale_target.redefine(attempt, job)

    assert attempt.driver.create.call_args.args[0].cdrom_in(1) is None
