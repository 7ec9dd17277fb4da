"""What container hosts and lab machines install from: Debian root file systems, Debian packages and wheels.

All are cached under a digest of their inputs. Only a cache miss needs a network.
"""

import fcntl
import hashlib
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.deploy.roots import REPOSITORY, cache
from tests.provision import MMDEBSTRAP, cannot_run, required
from tests.user_shell import download_environment

SUITES = {12: "bookworm", 13: "trixie"}
PYTHONS = {12: "3.11", 13: "3.13"}
BASE = "dbus,iproute2,openssh-server,procps,python3,sudo,systemd,systemd-sysv"
# What the roles install.
PACKAGES = (
    "acl ca-certificates libvirt-clients libvirt-daemon-system mariadb-server openssl polkitd python3-apt"
    " python3-libvirt python3-venv qemu-system-x86 qemu-utils redis-server systemd-container logrotate ovmf"
    " swtpm swtpm-tools"
)
# In the repository, but never preinstalled.
OPTIONAL = (
    "bridge-utils curl dnsmasq-base ifupdown iptables keepalived mariadb-backup nftables node-xterm redis-sentinel"
)
# In the repository without its dependencies.
ONLY_UNPACKED = "novnc"

# Prints the entries of an apt repository for the packages in the current folder.
INDEX = """\
for file in *.deb; do
    name=${file%%_*}.deb
    mv "$file" "$name"
    dpkg-deb --field "$name"
    printf 'Filename: ./%s\\nSize: %s\\nSHA256: %.64s\\n\\n' "$name" "$(stat -c %s "$name")" "$(sha256sum "$name")"
done"""
# A hook of mmdebstrap, which passes the root as $1 and configures apt for it.
DOWNLOAD = f"""
set -e
mkdir -p "$1/srv/packages/partial"
cd "$1/srv/packages"
APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get install -qq --download-only -o Dir::Cache::archives="$PWD" \
    -o APT::Sandbox::User=root {PACKAGES} {OPTIONAL}
APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get download -qq -o APT::Sandbox::User=root {ONLY_UNPACKED}
{INDEX} > Packages
cp "$1/etc/apt/sources.list" debian.list
"""
# Every host shares this root, so only a role may start a database.
PREINSTALL = f"""
mount -t proc proc /proc
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends \
-o DPkg::Options::=--force-unsafe-io {PACKAGES}
systemctl disable mariadb redis-server
rm /usr/sbin/policy-rc.d
"""
CLEAN = ("env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8")
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet")


def run(*command: str | Path, check: bool = True, stdin: str = "", env: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=5400, env=env, check=False)
    assert not check or done.returncode == 0, f"{command}\n{done.stdout[-6000:]}\n{done.stderr[-3000:]}"
    return done.stdout.strip()


def run_in_root(root: Path, script: str) -> None:
    run("unshare", "--mount", "--net", "--pid", "--fork", "chroot", root, *CLEAN, "sh", "-ec", script)


def download(*command: str | Path) -> str:
    """Run a program that needs the network, and so the user's proxy."""
    return run(*command, env=download_environment())


def cached(kind: str, inputs: str, build: Callable[[Path], object]) -> Path:
    folder = cache(kind) / hashlib.sha256(f"{platform.machine()} {inputs}".encode()).hexdigest()[:16]
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            partial = folder.with_suffix(".partial")
            shutil.rmtree(partial, ignore_errors=True)
            build(partial)
            partial.rename(folder)
    return folder


def empty_root(release: int) -> Path:
    """Debian with SSH and Python. Its apt installs from a repository in /srv/packages."""
    if os.geteuid() != 0:
        cannot_run("only root can boot container hosts")

    def build(root: Path) -> None:
        options = ("--variant=apt", f"--include={BASE}", f"--customize-hook={DOWNLOAD}")
        download("unshare", "--mount", required(MMDEBSTRAP).path, *options, SUITES[release], root)
        (root / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/srv/packages ./\n")
        (root / "etc/resolv.conf").write_text("")

    return cached("roots", f"{release} {BASE} {DOWNLOAD}", build)


def preinstalled_root(release: int) -> Path:
    empty = empty_root(release)

    def build(root: Path) -> None:
        run("cp", "--archive", empty, root)
        run_in_root(root, PREINSTALL)

    return cached("roots", f"{empty.name} {PREINSTALL}", build)


def further_packages(release: int, names: str) -> Path:
    """Packages that few tests need beside those of `preinstalled_root`."""
    root = preinstalled_root(release)

    def build(folder: Path) -> None:
        (folder / "partial").mkdir(parents=True)
        (folder / "lists/partial").mkdir(parents=True)
        options = {
            "Dir::Etc::SourceList": root / "srv/packages/debian.list",
            "Dir::Etc::SourceParts": root / "etc/apt/sources.list.d",
            "Dir::Etc::TrustedParts": root / "etc/apt/trusted.gpg.d",
            "Dir::State::status": root / "var/lib/dpkg/status",
            "Dir::State::lists": folder / "lists",
            "Dir::Cache": folder,
            "Dir::Cache::archives": folder,
            "APT::Sandbox::User": "root",
            "Debug::NoLocking": "true",  # apt would lock the shared root, which it only reads
        }
        apt = ("apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items()))
        download(*apt, "update")
        download(*apt, "install", "--download-only", "--no-install-recommends", *names.split())
        shutil.rmtree(folder / "lists")

    return cached("packages", f"{root.name} {names}", build)


def wheelhouse(release: int) -> Path:
    # Drop the markers: pip evaluates them for its own Python, not for --python-version.
    pinned = (REPOSITORY / "requirements/run.txt").read_text().splitlines()
    pins = [line.split(";")[0].rstrip(" \\") for line in pinned if "==" in line]
    arguments = ("download", "--no-deps", "--only-binary=:all:", "--python-version", PYTHONS[release], *pins)
    return cached("wheels", " ".join(arguments), lambda folder: download(*PIP, *arguments, "--dest", folder))


def build_wheel(folder: Path) -> Path:
    run(*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, REPOSITORY)
    (wheel,) = folder.glob("*.whl")
    return wheel
