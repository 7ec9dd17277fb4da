"""How a response is read from a record."""

from dataclasses import dataclass, field

from pydantic import Field

from fleet.api.schemas import ResponseModel, Timestamp, source


@dataclass
class Record:
    name: str = "stored"
    origin: str = "n1"
    created_at_us: int = 86_400_000_000
    request: dict = field(default_factory=lambda: {"cpus": 2})

    @property
    def costly(self) -> int:
        raise AssertionError("a computed field was read from the record")


class Answer(ResponseModel):
    name: str
    node: str = Field(validation_alias="origin")
    created_at: Timestamp
    costly: int
    cpus: int = source("request.cpus")
    networks: list[str] = source("request.networks", [])
    note: str = "none"


def test_computed_fields_replace_those_of_the_record_and_all_others_are_read() -> None:
    assert Answer.of(Record(), name="computed", costly=1).model_dump() == {
        "name": "computed",
        "node": "n1",
        "created_at": "1970-01-02T00:00:00.000000Z",
        "costly": 1,
        "cpus": 2,
        "networks": [],
        "note": "none",
    }


def test_a_list_as_default_is_documented() -> None:
    assert Answer.model_json_schema(mode="serialization")["properties"]["networks"]["default"] == []
