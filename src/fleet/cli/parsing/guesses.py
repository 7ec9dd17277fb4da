"""What an unknown command or option may have meant: another tool's word for it, or a similar spelling."""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from fleet.model.spelling import nearest

SIMILARITY_MIN: Final = 0.7  # at 0.6, `restart` resembles `create`
# Each word has several meanings, of which the first that exists counts.
COMMANDS: Final[Mapping[str, Sequence[str]]] = {
    **dict.fromkeys(("restart", "reset"), ("reboot",)),
    **dict.fromkeys(("rm", "del", "remove", "delete", "destroy", "terminate"), ("delete", "remove")),
    **dict.fromkeys(("add", "new", "create", "launch", "register"), ("create", "add", "register")),
    **dict.fromkeys(("get", "info", "describe", "inspect", "status"), ("show",)),
    **dict.fromkeys(("edit", "set", "modify", "rename"), ("update",)),
    **dict.fromkeys(("shutdown", "poweroff", "halt"), ("stop",)),
    **dict.fromkeys(("poweron", "boot", "resume", "unpause"), ("start",)),
    **dict.fromkeys(("log", "logs", "consoledata"), ("console", "events")),
    **dict.fromkeys(("clone", "copy"), ("fork",)),
    **dict.fromkeys(("vm", "vms", "server", "guest"), ("instance",)),
    **dict.fromkeys(("project", "tenant"), ("namespace",)),
    **dict.fromkeys(("volume", "volumes"), ("disk",)),
    **dict.fromkeys(("grow", "extend", "expand"), ("resize",)),
    **dict.fromkeys(("exec", "shell", "login"), ("ssh",)),
    **dict.fromkeys(("attach", "serial", "terminal", "vnc"), ("console",)),
    **dict.fromkeys(("send-key", "sendkey", "send-keys", "type"), ("keys",)),
    "ls": ("list",),
    "move": ("migrate",),
}
NESTED: Final[Mapping[str, str]] = {  # commands that other tools have at the top level
    **dict.fromkeys(("disk", "disks", "volume", "volumes"), "instance disk --help"),
    **dict.fromkeys(("pool", "pools", "storage"), "instance disk pools"),
}
OPTIONS: Final[Mapping[str, Sequence[str]]] = {
    **dict.fromkeys(("--ram", "--mem"), ("--memory",)),
    **dict.fromkeys(("--vcpu", "--vcpus", "--cores"), ("--cpus",)),
    **dict.fromkeys(("--storage", "--size", "--disk-size"), ("--disk",)),
    **dict.fromkeys(("--node", "--host", "--hypervisor", "--target", "--destination"), ("--node", "--to")),
    **dict.fromkeys(("--project", "--tenant"), ("--namespace",)),
    **dict.fromkeys(("--key", "--pubkey"), ("--ssh-key",)),
    "--volume": ("--data-disk",),
    "--cloud-init": ("--user-data",),
    "--net": ("--network",),
    "--status": ("--state",),
    "--zone": ("--region",),
}
# These stop a guest, destroy data, lock users out or waive a safeguard. A similar spelling shows no such intent.
HARMFUL: Final = frozenset(
    {
        *("delete", "remove", "purge", "restore", "stop", "reboot", "rescue", "power", "evacuate", "fence", "unblock"),
        *("cancel", "finish", "proceed", "rotate", "token", "load-backup", "rebuild-ledger", "roll-back-ledger"),
        *("--force", "--hard", "--yes", "--all", "--delete-disks", "--unprotect", "--reboot", "--stop-unmovable"),
        *("--rebuild", "--restore", "--roll-back", "--fenced", "--lost", "--reset", "--revoke", "--assume-current"),
        *("--daemons-stopped", "--ignore-down-siblings"),
    }
)
QUALIFIERS: Final = ("max", "min", "no", "not", "un")  # each makes another thing of an option


def guess(word: str, known: Collection[str], synonyms: Mapping[str, Sequence[str]]) -> list[str]:
    meanings = [meaning for meaning in synonyms.get(word, ()) if meaning in known]
    if meanings:  # `rm` asks for a delete as plainly as `delete` does
        return meanings[:1]
    similar = nearest(word, known, SIMILARITY_MIN)
    return [name for name in similar if name not in HARMFUL and not _qualifies(word, name)]


def _qualifies(word: str, name: str) -> bool:
    """`--max-memory` is no misspelling of `--memory`."""
    letters = word.replace("-", "")
    return any(letters == qualifier + name.replace("-", "") for qualifier in QUALIFIERS)
