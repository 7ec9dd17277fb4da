"""Tells the admin what the holders of a deleted or changed grant keep. Each sentence fits a dry run as well."""

from collections.abc import Sequence

from fleet.ledger.records.access.grant_losses import Loss
from fleet.model.access.descendants import Descendants
from fleet.model.access.grant import Grant, HolderKind
from fleet.model.input_errors import first_few
from fleet.names import SYSTEM

PEOPLE_SHOWN_MAX = 20


def made_by_holders(losses: Sequence[Loss]) -> Descendants:
    return Descendants(
        keys=tuple(key for loss in losses for key in loss.made.keys),
        nodes=tuple(node for loss in losses for node in loss.made.nodes),
        grants=tuple(grant for loss in losses for grant in loss.made.grants),
    )


def of_deletion(grant: Grant, losses: Sequence[Loss]) -> list[str]:
    """An admin who removes a person wants to know of all other grants. For a group, that would be noise."""
    return _kept(losses, grant.namespace if grant.holder.kind is HolderKind.GROUP else None)


def of_change(former: Grant, losses: Sequence[Loss]) -> list[str]:
    replaced = f"this replaces the role {former.described_rights} of {former.holder}, and ends its sessions"
    return [replaced, *_kept(losses, former.namespace), *made_by_holders(losses).warnings(with_descendants=False)]


def of_sign_out(loss: Loss) -> list[str]:
    again = f"{loss.person.name} can sign in again, unless the identity provider refuses that"
    return [*_kept([loss], None), again] if loss.remaining else []


def _kept(losses: Sequence[Loss], namespace: str | None) -> list[str]:
    sentences = [
        f"{loss.person.name} keeps the role {grant.described_rights} in {grant.namespace}, granted to {grant.holder}"
        for loss in losses
        for grant in loss.remaining
        if namespace is None or grant.namespace in {namespace, SYSTEM}
    ]
    return first_few(sentences, PEOPLE_SHOWN_MAX)
