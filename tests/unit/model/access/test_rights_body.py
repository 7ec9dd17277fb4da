import pytest
from pydantic import ValidationError

from fleet.model.access.rights import Rights, Role, TagLimit
from fleet.model.access.rights_body import RightsBody
from fleet.model.body_problems import problems_of


@pytest.mark.parametrize(
    ("tag", "limit"),
    [
        (None, None),
        ("web", TagLimit("web")),
        (" role = web ", TagLimit("role", "web")),
        ("a=b=c", TagLimit("a", "b=c")),
    ],
)
def test_tag_is_trimmed_like_that_of_a_guest(tag: str | None, limit: TagLimit | None) -> None:
    assert RightsBody.model_validate({"role": "operator", "tag": tag}).rights == Rights(Role.OPERATOR, limit)


@pytest.mark.parametrize(
    ("role", "tag", "field", "message"),
    [
        ("admin", None, "role", "must be 'viewer', 'operator' or 'owner'"),
        ("", None, "role", "must be 'viewer', 'operator' or 'owner'"),
        ("owner", "role=web", "tag", "an owner cannot be limited to a tag"),
        ("viewer", "", "tag", "has no key"),
        ("viewer", " ", "tag", "has no key"),
        ("viewer", "=web", "tag", "has no key"),
        ("viewer", "role=", "tag", "has no value after '='"),
        ("viewer", "role=a\nb", "tag", "only printable characters"),
        ("viewer", "k" * 129, "tag", "at most 128"),
        ("viewer", "k=" + "v" * 1001, "tag", "at most 1000"),
        ("viewer", ["web"], "tag", "must be a string"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_invalid_rights_are_refused(role: str, tag: object, field: str, message: str) -> None:
    with pytest.raises(ValidationError) as refused:
        RightsBody.model_validate({"role": role, "tag": tag})

    (problem,) = problems_of(refused.value)
    assert problem["field"] == field
    assert message in problem["message"]
