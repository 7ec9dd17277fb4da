"""Which tags count as misspelled."""

import pytest

from fleet.model.scheduling.affinity import TagMatch
from fleet.model.scheduling.similar_tags import similar_tag_warnings


@pytest.mark.parametrize(
    ("named", "similar"),
    [
        *((typed, "role=db") for typed in ("role=DB", "Role=db", "roles=db", "rloe=db")),
        *((typed, "app=web-shop1") for typed in ("app=web_shop1", "app=webshp1")),
        ("ROLE", "role"),
        *((typed, None) for typed in ("role=db", "role", "role=lb", "app=web-shop2", "app=web-shop12", "zone=db")),
    ],
)
def test_only_a_slip_counts_as_a_similar_tag(named, similar):
    warnings = similar_tag_warnings([TagMatch.of(named)], [("role", "db"), ("app", "web-shop1")], "no")

    assert [warning.partition("did you mean ")[2] for warning in warnings] == ([f"'{similar}'?"] if similar else [])
