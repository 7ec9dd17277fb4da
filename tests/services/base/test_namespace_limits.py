"""A namespace with too many instances in state error creates no more."""

import pytest

from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import RateLimited
from fleet.model.request import InstanceRequest
from fleet.services.base import namespace_limits
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.services.operation_requests import cancel_operation

pytestmark = pytest.mark.system

SMALL = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64})


@pytest.fixture
def failed(rig, monkeypatch):
    """The instances with which `system` has reached the limit."""
    monkeypatch.setattr(namespace_limits, "ERRORS_MAX", 3)
    monkeypatch.setattr(namespace_limits, "CACHE_SECONDS", 0)
    namespaces.ensure(rig.db, "other")
    created = [rig.create() for _ in range(3)]
    return [cancel_operation(rig.context, create.operation_id).instance_uuid for create in created]


def test_create_is_refused_until_a_failed_instance_is_deleted(rig, failed):
    with pytest.raises(RateLimited, match="3 instances in state error"):
        create_instance(rig.context, "system", SMALL, by=FLEET)

    delete_instance(rig.context, failed[0], None, by=FLEET)

    assert isinstance(create_instance(rig.context, "system", SMALL, by=FLEET), Created)


def test_batch_refuses_only_that_namespace(rig, failed):
    creates = [WaitingCreate(namespace, SMALL, by=FLEET) for namespace in ("other", "system", "other")]

    first, refused, last = create_batch(rig.context, creates)

    assert isinstance(first, Created)
    assert isinstance(last, Created)
    with pytest.raises(RateLimited):
        refused()
