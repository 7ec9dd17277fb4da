"""Only their types index the `params` and `details` of operations, tasks and moves (`model/base/stored_form.py`)."""

import ast
import re
from pathlib import Path

import pytest

from tests.tidy.tree import python_files, refuse, text_of

DOCUMENTS = {"params", "details"}
# These take a whole document: a type, the ledger's encoder, and the API's answer.
READERS = {"of", "are_in", "to_json", "model_copy"}
WRITERS = {"NewParams", "patch_params"}
KEY_IN_SQL = re.compile(r"""\b(params|details)(, JSON_OBJECT\(\)\))?, '(\$\.)?\w""")
# The `details` of GPUs and the `params` of commands are something else. A revision knows no types.
OTHER_FILES = re.compile(r"/measure/|/migrations/|gpu|/cli/\w+/(flags|completion)\.py")
OTHER_OWNERS = re.compile(r"(card|unit|reported)$")
GPU_TABLE = "iommu_group"


def is_document(node: ast.AST) -> bool:
    if not isinstance(node, ast.Attribute) or node.attr not in DOCUMENTS:
        return False
    return not OTHER_OWNERS.search(ast.unparse(node.value))


def name_of(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def is_left_whole(node: ast.AST, parents: dict[ast.AST, ast.AST]) -> bool:
    match parents[node]:
        case ast.BoolOp() | ast.keyword(arg=str()) as parent:
            return is_left_whole(parent, parents)
        case ast.Call() as call:
            return name_of(call) in READERS or (name_of(call) == "replace" and call.args[0] is node)
        case ast.Attribute(attr="stored") | ast.Compare(ops=[ast.Is() | ast.IsNot()]):
            return True
        case ast.IfExp(test=test):
            return test is node
    return False


def is_written_by_key(node: ast.AST) -> bool:
    match node:
        case ast.keyword(arg=name, value=ast.Dict() | ast.DictComp() | ast.IfExp(body=ast.Dict())):
            return name in DOCUMENTS
        case ast.Call(args=[*_, ast.Dict() | ast.DictComp()]):
            return name_of(node) in WRITERS
    return False


def lines_with_keys(source: str) -> list[int]:
    tree = ast.parse(source)
    parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
    numbers = set()
    for node in ast.walk(tree):
        is_read_by_key = is_document(node) and not is_left_whole(node, parents)
        if isinstance(node, ast.expr | ast.keyword) and (is_read_by_key or is_written_by_key(node)):
            numbers.add(node.lineno)
    for number, line in enumerate(source.splitlines(), start=1):
        if KEY_IN_SQL.search(line) and GPU_TABLE not in line:
            numbers.add(number)
    return sorted(numbers)


def test_only_their_types_index_params_and_details() -> None:
    sources = [
        path for path in python_files() if path.is_relative_to(Path("src")) and not OTHER_FILES.search(str(path))
    ]
    refuse(
        f"{path}:{number}: use a type of model/operations/operation_params.py or model/tasks/task_params.py"
        for path in sources
        if any(name in text_of(path) for name in DOCUMENTS)
        for number in lines_with_keys(text_of(path))
    )


@pytest.mark.parametrize(
    "statement",
    [
        'leased.params["source"]',
        'task.details.get("any")',
        '"size" in operation.params',
        "options = task.details",
        "Size(**operation.params)",
        'NewOperation(params={"source": uuid})',
        'NewParams(uuid, {"mounts": mounts})',
        """Sql("SELECT JSON_EXTRACT(o.params, '$.size')")""",
    ],
)
def test_use_of_a_key_is_recognised(statement: str) -> None:
    assert lines_with_keys(statement) == [1]
