"""Line length and module names."""

from tests.tidy.tree import files, python_files, refuse, text_of

LINE_CHARACTERS_MAX = 120
# Modules with these names collect unrelated code.
GENERIC_NAMES = {"common", "data", "helper", "helpers", "info", "manager", "managers", "misc", "util", "utils"}
# Non-generated files; ruff checks the Python ones.
LINED_SUFFIXES = {
    ".toml",
    ".yml",
    ".yaml",
    ".cfg",
    ".ini",
    ".sh",
    ".service",
    ".target",
    ".timer",
    ".css",
    ".js",
}


def test_line_length_is_limited() -> None:
    refuse(
        f"{path}:{number}: {len(line)} characters"
        for path in files()
        if path.suffix in LINED_SUFFIXES
        for number, line in enumerate(text_of(path).splitlines(), start=1)
        if len(line) > LINE_CHARACTERS_MAX
    )


def test_modules_have_no_generic_names() -> None:
    refuse(
        f"{path}: {', '.join(generic)} is a drawer; name it for what it holds"
        for path in python_files()
        if (generic := {part.lower() for part in path.with_suffix("").parts} & GENERIC_NAMES)
    )
