"""Filters that read Ceph's configuration and keys from the inventory. No message quotes either of them."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

# Base64 of the cipher's number, a time, the secret's length and the secret.
KEY = re.compile(r"AQ[A-D][A-Za-z0-9+/]{35}==|Ag[A-D][A-Za-z0-9+/]{56}=")
FSID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# The sandboxes of QEMU and the daemons allow none of these files.
OWN_OPTIONS = {"keyring": "/dev/null", "keyfile": '""', "log_file": '""', "admin_socket": '""'}
# With a time limit, an outage of Ceph would become I/O errors in the guests.
TIME_LIMITS = ("rados_osd_op_timeout", "rados_mon_op_timeout")
OWN_PATHS = ("sf_ceph_config_file", "sf_ceph_key_file", "sf_ceph_blocklist_key_file")
CONF_ADVICE = "give the output of `ceph config generate-minimal-conf`"


def bare_key(value: object, user: str) -> str:
    """Return the key from any output of `ceph auth`: the key alone, a keyring, or JSON that YAML may have parsed."""
    text = value if isinstance(value, str) else json.dumps(value, default=str)
    unnamed, *parts = re.split(r"(?:^|[\s\[\"'])client\.([\w.-]+)", text)
    names = parts[0::2]
    if names and user not in names:
        raise ValueError(f"is the key of client.{names[0]}, but the user is client.{user}")
    own_parts = [part for name, part in zip(names, parts[1::2], strict=True) if name == user]
    words = re.findall(r"[A-Za-z0-9+/]+=*", " ".join(own_parts) if names else unnamed)
    keys = set(filter(KEY.fullmatch, words))
    if len(keys) != 1:
        raise ValueError(f"does not hold exactly one Ceph key; give the output of `ceph auth get client.{user}`")
    return keys.pop()


def client_conf(text: object) -> str:
    """Return the content of CEPH_CONFIG_FILE. Every user of the host can read that file."""
    sections = _client_sections(text)
    sections["global"] |= OWN_OPTIONS
    lines = ["# Written by the rollout and replaced by the next one: change sf_ceph_conf instead."]
    for section, options in sections.items():
        lines.append(f"[{section}]")
        lines += [f"{name} = {value}" for name, value in options.items()]
    return "\n".join(lines) + "\n"


def fsid(text: object) -> str:
    return _client_sections(text)["global"]["fsid"]


def faults(host: Mapping[str, Any]) -> list[str]:
    """Return a line for each value of `sf_ceph_inputs` that cannot be accepted."""
    found = [*_conf_faults(host), *_key_faults(host)]
    found += [f"{name} is chosen by the playbooks; remove it" for name in OWN_PATHS if name in host["given"]]
    if host["fleet_id"] != host["control_fleet_id"]:
        found.append("sf_ceph_fleet_id differs from that of the first control host; set it for the group all")
    return [f"{host['name']}: {fault}" for fault in found]


def _conf_faults(host: Mapping[str, Any]) -> Iterator[str]:
    try:
        own_fsid = fsid(host["conf"])
    except ValueError as error:
        yield f"sf_ceph_conf {error}"
        return
    if host["control_conf"] and own_fsid not in str(host["control_conf"]):
        yield "sf_ceph_conf has another fsid than that of the first control host; a fleet uses one Ceph cluster"


def _key_faults(host: Mapping[str, Any]) -> Iterator[str]:
    if host["users"]["sf_ceph_key"] == host["users"]["sf_ceph_blocklist_key"]:
        yield "sf_ceph_user and sf_ceph_blocklist_user must differ, or a blocked node could unblock itself"
    for name in host["accounts"]:
        value = host["keys"][name]
        if not value:
            yield f"{name} is not set, or refers to a variable that is not defined; is a vault file missing?"
            continue
        try:
            bare_key(value, host["users"][name])
        except ValueError as error:
            yield f"{name} {error}"


def _client_sections(text: object) -> dict[str, dict[str, str]]:
    if not isinstance(text, str) or not text:
        raise ValueError(f"is not set to a text; {CONF_ADVICE}")
    sections: dict[str, dict[str, str]] = {"global": {}}
    section = "global"
    # configparser would take Ceph's indented lines for continuations, and quote a bad line in its error.
    for number, raw_line in enumerate(re.sub(r"\\\r?\n", "", text).splitlines(), 1):
        line = re.sub(r"(^|\s)[#;].*", "", raw_line).strip()
        heading = re.fullmatch(r"\[\s*([^\s\]]+)\s*\]", line)
        option = re.fullmatch(r"(\w[\w ./-]*?)\s*=\s*(.*)", line)
        if KEY.search(line):
            raise ValueError(f"has a key in line {number}; remove it, because all users of a host can read the file")
        if heading:
            section = heading[1]
        elif option:
            name = re.sub("[ -]+", "_", option[1])
            if section.partition(".")[0] in {"global", "client"} and name not in {*OWN_OPTIONS, *TIME_LIMITS}:
                sections.setdefault(section, {})[name] = option[2]
        elif line:
            raise ValueError(f"has neither a section nor an option in line {number}; {CONF_ADVICE}, with its lines")
    if not FSID.fullmatch(sections["global"].get("fsid", "")):
        raise ValueError(f"has no valid fsid in [global]; {CONF_ADVICE}")
    if not sections["global"].get("mon_host"):
        raise ValueError(f"has no mon_host in [global]; {CONF_ADVICE}")
    return sections


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {f"sf_ceph_{function.__name__}": function for function in (bare_key, client_conf, fsid, faults)}
