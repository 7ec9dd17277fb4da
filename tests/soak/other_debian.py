"""Runs tests of this checkout in another release of Debian, so that they meet its Python, libvirt and Ceph.

They run as root, on a machine without any ordinary user. They share this machine's network, because the first run
downloads the packages of the embedded hosts.
"""

import os
import re
import subprocess
from pathlib import Path

from tests.deploy import images
from tests.deploy.roots import REPOSITORY, cache
from tests.provision import MMDEBSTRAP, cannot_run, required
from tests.user_shell import PROXY, download_environment

PACKAGES = "iproute2,openssh-client,procps,python3-venv"
TEST_TOOLS = ("httpx", "hypothesis", "pytest", "pytest-timeout", "pytest-xdist")
INSTALL = """
python3 -m venv /opt/venv
/opt/venv/bin/pip install --quiet --no-index --no-deps /wheels/*.whl
rm -r /wheels
"""
# The kernel refuses user namespaces in a chroot, and a new /proc in a container that hides parts of its own.
ENTER = """
cd "$1"; image=$2 checkout=$3 cache=$4; shift 4
mkdir upper work root tmp
mount -t overlay overlay -o "volatile,lowerdir=$image,upperdir=upper,workdir=work" root
mkdir -p root/checkout root/root/.cache
cp -r "$checkout/tests" "$checkout/pyproject.toml" root/checkout
cp ./*.whl /etc/resolv.conf /etc/hosts root/etc
chmod 1777 tmp
mount --bind tmp root/tmp
mount --bind "$cache" root/root/.cache
mount --rbind /dev root/dev
mount --rbind /sys root/sys
mount -t proc proc root/proc
cd root
pivot_root . mnt
cd /checkout
/opt/venv/bin/pip install --quiet --no-index --no-deps /etc/*.whl
exec /opt/venv/bin/python -m pytest -n0 "$@"
"""


def root_with_test_tools(release: int) -> Path:
    if os.geteuid() != 0:
        cannot_run("only root can run tests in another Debian")
    running = _pins("run.txt")
    every = _pins("dev.txt")

    def build(root: Path) -> None:
        options = ("--variant=apt", f"--include={PACKAGES}")
        images.download("unshare", "--mount", required(MMDEBSTRAP).path, *options, images.SUITES[release], root)
        constraints = root / "tmp/pins.txt"
        constraints.write_text("\n".join(every))
        download = ("download", "--only-binary=:all:", "--python-version", images.PYTHONS[release])
        images.download(*images.PIP, *download, "--dest", root / "wheels", "--no-deps", *running)
        images.download(*images.PIP, *download, "--dest", root / "wheels", "--constraint", constraints, *TEST_TOOLS)
        images.run_in_root(root, INSTALL)

    return images.cached("roots", f"{release} {PACKAGES} {TEST_TOOLS} {every} {INSTALL}", build)


def run_tests(release: int, folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run pytest there as `./dev soak` does in CI, where a test that cannot run fails. `folder` is empty."""
    root = root_with_test_tools(release)
    images.build_wheel(folder)
    proxies = [f"{name}={value}" for name, value in download_environment().items() if PROXY.fullmatch(name)]
    environment = (*images.CLEAN, *proxies, "CI=true", "FLEET_TEST_SOAK=1")
    namespaces = ("unshare", "--mount", "--pid", "--kill-child")
    places = (folder, root, REPOSITORY, cache(f"debian-{release}"))
    command = (*environment, *namespaces, "sh", "-ec", ENTER, "sh", *places, *arguments)
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def _pins(file: str) -> list[str]:
    """Leave out the markers: pip evaluates them for its own Python, not for --python-version."""
    return re.findall(r"^[\w.-]+==\S+", (REPOSITORY / "requirements" / file).read_text(), re.MULTILINE)
