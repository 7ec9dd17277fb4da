"""Giving a guest its TPM before a boot."""

from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation_params import PowerParams
from fleet.services.operations.node import guests


def provide(attempt: OperationAttempt, spec: DomainSpec) -> None:
    """The ledger learns of a first TPM before the guest can use it, because the node may die with its folder."""
    leased = attempt.leased
    replaces_missing = leased.kind is OperationKind.START and PowerParams.of(leased.params).new_tpm
    if not spec.virtual_hardware.tpm or (spec.had_tpm and not replaces_missing):
        return
    attempt.driver.provide_tpm(spec, replaces_missing=replaces_missing)
    guest = attempt.driver.guest(spec.uuid)
    if guest.machine:  # a simulated guest has no TPM
        attempt.control.call(guests.report_facts, leased.node_id, spec.uuid, guest)
