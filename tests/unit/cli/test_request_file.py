"""Request files in the forms that editors save."""

import json

import pytest
import yaml

from fleet.cli.outcome import Misused
from fleet.cli.request_file import read_request, to_body

TEXT = "resources:\n  cpus: 2\n  memory: 4 Gi\nplacement:\n  host: build-3\n"
VARIANTS = {
    "plain": TEXT.encode(),
    "notepad": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
    "powershell": TEXT.encode("utf-16"),
    "quoted number": TEXT.replace("2", '"2"').encode(),
    "no-break space": TEXT.replace("4 Gi", "4\u00a0GB").encode(),
    "json with tabs": json.dumps(yaml.safe_load(TEXT), indent="\t").encode(),
    "node and host agree": f"{TEXT}  node: build-3".encode(),
}


@pytest.mark.parametrize("variant", VARIANTS)
def test_variants_give_same_request(variant, tmp_path):
    (tmp_path / "web").write_bytes(VARIANTS[variant])

    assert read_request(tmp_path / "web") == {"cpus": 2, "memory_mb": 4096, "placement": {"node": "build-3"}}


def test_shutdown_timeout_reaches_the_request(tmp_path):
    (tmp_path / "web").write_text(f"{TEXT}shutdown_seconds: 900")

    assert read_request(tmp_path / "web")["shutdown_seconds"] == 900


def test_node_and_host_must_agree():
    _, errors = to_body({"placement": {"node": "a", "host": "b"}})

    assert errors == ["placement.host: means the same as node, but differs; keep one of them"]


def test_section_with_all_lines_commented_out_is_empty():
    assert to_body({"placement": None}) == ({"placement": {}}, [])


@pytest.mark.parametrize(
    ("text", "cause"),
    [(f"name:\u00a0web\n{TEXT}", "no-break"), (TEXT.replace("  ", "\t"), "tabs"), (f"```\n{TEXT}", "```")],
)
def test_syntax_error_names_its_likely_cause(text, cause, tmp_path):
    (tmp_path / "web").write_bytes(text.encode())

    with pytest.raises(Misused) as error:
        read_request(tmp_path / "web")

    assert cause in error.value.hint
