"""A field of a request must say what fleet does with it."""

from typing import Annotated

import pytest
from pydantic import create_model

from fleet.model.instances.request_traits import Domain, Fork, Ranking, Role, Tenant, traits_of

COMPLETE = (Fork.DROPS, Domain.KEEPS, Tenant.SEES, Role.NONE, Ranking.OWN)


def declare(*traits):
    return traits_of(create_model("Request", colour=(Annotated[str, *traits], "")))


def test_complete_declaration_is_read():
    assert declare(*COMPLETE) == {"colour": set(COMPLETE)}


@pytest.mark.parametrize("missing", COMPLETE)
def test_no_trait_has_a_default(missing):
    with pytest.raises(TypeError, match=f"colour .*{missing}"):
        declare(*(trait for trait in COMPLETE if trait is not missing))


def test_two_traits_of_one_kind_are_refused():
    with pytest.raises(TypeError, match=r"colour .*Fork"):
        declare(*COMPLETE, Fork.INHERITS)
