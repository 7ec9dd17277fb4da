"""How several grants of one person combine."""

import pytest

from fleet.model.access.grant import Grant, GrantState, Holder, HolderKind, choices
from fleet.model.access.rights import Rights


def grant_of(text, number):
    namespace, role, *tag = text.split()
    return Grant(
        id=text,
        issuer="https://login.example.org",
        holder=Holder(HolderKind.GROUP, f"group-{number}"),
        namespace=namespace,
        rights=Rights.parse(role, "".join(tag) or None),
        subject=None,
        state=GrantState.ACTIVE,
        created_at_us=number,
        created_by="system/admin",
    )


@pytest.mark.parametrize(
    ("held", "offered"),
    [
        ("shop viewer, shop owner, shop operator role=web", "shop owner"),
        ("shop viewer, shop viewer", "shop viewer"),
        ("shop viewer, lab owner", "lab owner, shop viewer"),
        ("shop viewer, shop operator role=web", "shop operator role=web, shop viewer"),
        ("shop operator role=web, shop operator role=db", "shop operator role=db, shop operator role=web"),
        ("shop viewer role=web, shop operator role", "shop operator role"),
        ("shop viewer role, shop operator role=web", "shop operator role=web, shop viewer role"),
        ("system viewer, system operator", "system operator, system viewer"),
        ("system viewer, system owner, shop viewer", "shop viewer, system owner"),
    ],
)
def test_a_grant_is_offered_unless_another_allows_as_much(held, offered):
    grants = [grant_of(text, number) for number, text in enumerate(held.split(", "))]

    assert ", ".join(grant.id for grant in choices(grants)) == offered
    assert choices(grants[::-1]) == choices(grants)
