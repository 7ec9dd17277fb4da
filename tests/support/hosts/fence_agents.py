"""A stand-in for a fence agent, whose machines are files."""

import json
from pathlib import Path

PASSWORD = "s3cret 'of the BMC"
# It prints its input, also encoded. The file `ACTION.sh` may do something else first.
SCRIPT = """#!/bin/sh
cd "${0%/*}"
input=$(cat)
echo "$input"
echo "$input" | base64 >&2
echo "$input" > input
action=$(echo "$input" | sed -n 's/^action=//p')
plug=$(echo "$input" | sed -n 's/^plug=//p')
echo "$action $plug" $* >> calls
[ ! -e "$action.sh" ] || . "./$action.sh"
case $action in
off) touch "$plug.off" ;;
on) rm -f "$plug.off" ;;
status) [ ! -e "$plug.off" ] || exit 2 ;;
esac
"""


class StandInAgent:
    def __init__(self, folder: Path, *nodes: str) -> None:
        self.folder = folder / "agent"
        self.folder.mkdir()
        self.program = self.folder / "fence_stand_in"
        self.program.write_text(SCRIPT)
        self.program.chmod(0o700)
        (self.folder / "calls").touch()
        self.file = self.folder / "fence.json"
        entries = {
            node: {"agent": str(self.program), "options": {"plug": node, "password": PASSWORD}} for node in nodes
        }
        self.file.write_text(json.dumps({"nodes": entries}))

    def on(self, action: str, script: str) -> None:
        (self.folder / f"{action}.sh").write_text(script)

    def switch(self, node: str, *, on: bool) -> None:
        """As a person does, so that the agent has no call."""
        marker = self.folder / f"{node}.off"
        if on:
            marker.unlink(missing_ok=True)
        else:
            marker.touch()

    def reset(self) -> None:
        """Switch all machines on, and forget the calls."""
        for marker in self.folder.glob("*.off"):
            marker.unlink()
        (self.folder / "calls").write_text("")

    @property
    def calls(self) -> list[str]:
        return (self.folder / "calls").read_text().splitlines()
