"""The cloud-init and the netplan of a Debian release, unpacked into the user's cache and run in a chroot."""

import io
import json
import os
from collections.abc import Mapping
from pathlib import Path

import pycdlib

from tests.deploy.images import CLEAN, SUITES, cached, download, run
from tests.provision import MMDEBSTRAP, cannot_run, required

PACKAGES = "base-files,cloud-init,coreutils,dash,netplan.io"
RENDERERS = ("netplan", "network_manager", "sysconfig", "eni", "networkd")
# $1 is the root, which stays as it is. The renderer for netplan writes to /etc, whatever its target folder is.
ENTER = """
root=$1
shift
for folder in dev run tmp var/lib var/log; do mount -t tmpfs tmpfs "$root/$folder"; done
touch "$root/dev/null"
mount --bind /dev/null "$root/dev/null"
mount -t proc proc "$root/proc"
cp --archive "$root/etc" "$root/run/etc"
mount --bind "$root/run/etc" "$root/etc"
printf '%s:x:0:0::/:\\n' root systemd-network >"$root/etc/passwd"
printf '%s:x:0:\\n' root adm systemd-network >"$root/etc/group"
mkdir -p "$root/etc/ssl/certs"
cat "$root"/usr/share/ca-certificates/*/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
exec chroot "$root" "$@"
"""
# It runs in the chroot. Its input has each `network-config` by name, and its output the text of the rendered files.
RENDER = """
import glob, importlib, json, subprocess, sys, tempfile, traceback
from pathlib import Path
import yaml
from cloudinit import distros
from cloudinit.net import network_state

def render(renderer_name, config, target):
    settings = distros.fetch("rhel").renderer_configs["sysconfig"] if renderer_name == "sysconfig" else {}
    renderer = importlib.import_module(f"cloudinit.net.{renderer_name}").Renderer(settings)
    state = network_state.parse_net_config_data(config, skip_broken=False, renderer=renderer)
    renderer.render_network_state(state, target=target)
    if renderer_name != "netplan":
        return Path(target).rglob("*")
    for path in Path("/etc/netplan").glob("*.yaml"):
        Path(target, "etc/netplan").mkdir(parents=True, exist_ok=True)
        Path(target, "etc/netplan", path.name).write_text(path.read_text())
        path.unlink()
    generate = glob.glob("/usr/lib*/netplan/generate") + glob.glob("/lib/netplan/generate")
    subprocess.run([generate[0], "--root-dir", target], check=True, stdout=sys.stderr)
    return Path(target).rglob("*.network")

configs, renderer_names = json.load(sys.stdin)
rendered = {name: {} for name in configs}
for name, text in configs.items():
    for renderer_name in renderer_names:
        try:
            paths = render(renderer_name, yaml.safe_load(text), tempfile.mkdtemp())
            rendered[name][renderer_name] = {path.name: path.read_text() for path in paths if path.is_file()}
        except Exception:
            rendered[name][renderer_name] = {"crash": traceback.format_exc()}
json.dump(rendered, sys.stdout)
"""


def unpacked_root(release: int) -> Path:
    if os.geteuid() != 0:
        cannot_run("only root can run cloud-init in a chroot")

    def build(root: Path) -> None:
        options = ("--quiet", "--variant=extract", f"--include={PACKAGES}")
        download("unshare", "--mount", required(MMDEBSTRAP).path, *options, SUITES[release], root)

    return cached("roots", f"{release} {PACKAGES}", build)


def run_python(release: int, program: str, argument: object) -> dict:
    """The program reads the argument from its input and prints its result, both as JSON."""
    namespaces = ("unshare", "--mount", "--net", "--uts", "--pid", "--fork")
    python = (*CLEAN, "PYTHONPYCACHEPREFIX=/tmp/bytecode", "python3", "-c", program)
    return json.loads(
        run(*namespaces, "sh", "-ec", ENTER, "sh", unpacked_root(release), *python, stdin=json.dumps(argument))
    )


def render(release: int, seeds: Mapping[str, bytes]) -> dict[str, dict[str, dict[str, str]]]:
    """Return the text of each file by seed, renderer and file name. For netplan, these are its files for networkd."""
    configs = {name: files_of(image)["network-config"].decode() for name, image in seeds.items()}
    return run_python(release, RENDER, [configs, RENDERERS])


def files_of(image: bytes) -> dict[str, bytes]:
    disk = pycdlib.PyCdlib()
    disk.open_fp(io.BytesIO(image))
    found = {}
    for entry in disk.list_children(joliet_path="/"):
        if entry.is_file():
            name = entry.file_identifier().decode("utf-16-be")
            content = io.BytesIO()
            disk.get_file_from_iso_fp(content, joliet_path=f"/{name}")
            found[name] = content.getvalue()
    disk.close()
    return found
