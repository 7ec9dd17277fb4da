"""One embedded host: libvirtd and other services, with the unpacked packages overlaid on /usr.

This is a separate program that needs only the standard library and no root. It creates user, mount and pid namespaces
and shares the machine's network. SIGTERM stops the services, then libvirtd, then the guests; SIGKILL ends all at once.

The parent of the hosts' state folders is also mounted at `/usr/fleet`, because a socket path has at most 107 bytes and
libvirt needs most of them. Hosts reach each other's sockets there.
"""

import contextlib
import ctypes
import fcntl
import grp
import json
import os
import pwd
import select
import shutil
import signal
import sys
import tempfile
import time
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

HOSTS: Final = Path("/usr/fleet")
UID: Final = 1000  # libvirtd uses session mode for every user except root
RESTART_SECONDS: Final = 1.0
SERVICES_STOP_SECONDS_MAX: Final = 4.0
DAEMONS_STOP_SECONDS_MAX: Final = 2.0
GUESTS_STOP_SECONDS_MAX: Final = 2.0
STOP_SECONDS_MAX: Final = 9.0
PREVIOUS_SECONDS_MAX: Final = 10.0
LOG_BYTES_MAX: Final = 8 * 1024**2  # then the log is rotated; one old file is kept

STOPS: Final = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
SIGNALS: Final = {*STOPS, signal.SIGCHLD}
CLONE_NEWNS: Final = 0x00020000
CLONE_NEWUSER: Final = 0x10000000
CLONE_NEWPID: Final = 0x20000000
MS_NOSUID_NODEV_NOEXEC: Final = 2 | 4 | 8
MS_BIND_REC: Final = 4096 | 16384
PR_SET_PDEATHSIG: Final = 1


@dataclass(slots=True)
class Supervised:
    """A command that is restarted when it ends."""

    command: list[str]
    log: Path
    pid: int = 0  # 0: not running
    start_at: float = 0.0


def command(packages: Path, state: Path, services: Mapping[Path, Sequence[str]]) -> list[str]:
    """Return the command that runs a host. `services` maps log files to commands, in start order."""
    commands = {str(log.resolve()): list(words) for log, words in services.items()}
    plan = json.dumps([str(packages.resolve()), str(state.resolve()), commands])
    return [sys.executable, "-I", "-S", __file__, plan]


def uri(name: str) -> str:
    """Return the libvirt URI of the host whose state folder has this name, as processes inside any host see it."""
    return f"qemu+unix:///session?socket={HOSTS}/{name}/run/libvirt/libvirt-sock"


def run(packages: Path, state: Path, services: list[Supervised]) -> int:
    """Run a host until a signal comes; return the exit status."""
    state.mkdir(mode=0o700, parents=True, exist_ok=True)
    # Held until the last process of the host has ended.
    lock(state, PREVIOUS_SECONDS_MAX)
    lock(packages, PREVIOUS_SECONDS_MAX, fcntl.LOCK_SH)
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    init = fork_inside(packages, state.parent)
    if init == 0:
        # As after a reboot: configuration and disks stay, sockets and pid files do not.
        shutil.rmtree(state / "run", ignore_errors=True)
        for folder in ("run", "cache", "data", "etc/libvirt"):
            (state / folder).mkdir(mode=0o700, parents=True, exist_ok=True)
        (state / "etc/libvirt/qemu.conf").write_text('security_driver = "none"\nremember_owner = 0\n')
        identity = state / "etc/libvirt/libvirtd.conf"
        if not identity.exists() or not identity.stat().st_size:
            identity.write_text(f'host_uuid = "{uuid.uuid4()}"\nmin_workers = 20\n')  # as many as its maximum
        name_user(state)
        os.environ.update(environment(HOSTS / state.name))
        daemons = [Supervised([name, "--timeout", "0"], state / f"{name}.log") for name in ("virtlogd", "libvirtd")]
        serve(daemons, services)
    while signal.sigwait(SIGNALS) not in STOPS:
        if os.waitpid(init, os.WNOHANG)[0]:
            return 1
    os.kill(init, signal.SIGTERM)
    deadline = time.monotonic() + STOP_SECONDS_MAX
    while not os.waitpid(init, os.WNOHANG)[0]:
        if time.monotonic() > deadline:
            os.kill(init, signal.SIGKILL)
        signal.sigtimedwait({signal.SIGCHLD}, 0.1)
    return 0


def lock(folder: Path, seconds: float, kind: int = fcntl.LOCK_EX) -> int:
    """Return a file descriptor that holds a lock on a folder. Raises `BlockingIOError` when it is not free in time."""
    held = os.open(folder, os.O_RDONLY)
    deadline = time.monotonic() + seconds
    while True:
        try:
            fcntl.flock(held, kind | fcntl.LOCK_NB)
            return held
        except BlockingIOError:
            if time.monotonic() > deadline:
                os.close(held)
                raise
            time.sleep(0.1)


def fork_inside(packages: Path, hosts: Path) -> int:
    """Fork like `os.fork`; the child is process 1 of new namespaces and dies with its parent."""
    uid = os.geteuid()
    gid = os.getegid()
    call("unshare", CLONE_NEWUSER | CLONE_NEWNS | CLONE_NEWPID)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{UID} {uid} 1")
    Path("/proc/self/gid_map").write_text(f"{UID} {gid} 1")
    parent_lives, held_by_parent = os.pipe()
    child = os.fork()
    if child:
        os.close(parent_lives)
        return child
    os.close(held_by_parent)
    call("prctl", PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
    # The parent may have died before the prctl.
    if select.select([parent_lives], [], [], 0)[0]:
        sys.exit(1)
    # The overlay is read-only and hides mounts below /usr. These two folders may contain code, so mount them again.
    kept = {path: os.open(path, os.O_PATH) for path in ("/usr/local", "/usr/src") if Path(path).is_dir()}
    os.chdir(packages)  # a relative path needs no escapes in the options
    mount("overlay", "/usr", "overlay", 0, "lowerdir=root/usr:/usr")
    for path, opened in kept.items():
        mount(f"/proc/self/fd/{opened}", path, "", MS_BIND_REC)
        os.close(opened)
    mount(str(hosts), str(HOSTS), "", MS_BIND_REC)
    if Path("/var/lock").is_dir():
        # libvirt locks a console with a file that names its pid. After a power cut, the next libvirtd has the same one.
        mount("tmpfs", "/var/lock", "tmpfs", MS_NOSUID_NODEV_NOEXEC)
    mount("proc", "/proc", "proc", MS_NOSUID_NODEV_NOEXEC)
    os.chdir("/")
    return 0


def name_user(state: Path) -> None:
    """Give `UID` a user and a group, for this host alone, if the machine has none. libvirtd 11 needs them."""
    entries = {
        "passwd": (pwd.getpwuid, f"fleet-host:x:{UID}:{UID}::{HOSTS / state.name}:/usr/sbin/nologin"),
        "group": (grp.getgrgid, f"fleet-host:x:{UID}:"),
    }
    for name, (look_up, line) in entries.items():
        try:
            look_up(UID)
        except KeyError:
            original = Path("/etc", name)
            extended = state / "run" / name
            extended.write_bytes(f"{line}\n".encode() + original.read_bytes())
            mount(str(extended), str(original), "", MS_BIND_REC)


def call(function: str, *arguments: int | bytes) -> None:
    """Call a function of the C library that Python 3.11 does not have."""
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error), function)


def mount(source: str, target: str, kind: str, flags: int, options: str = "") -> None:
    call("mount", os.fsencode(source), os.fsencode(target), kind.encode(), flags, options.encode())


def environment(state: Path) -> dict[str, str]:
    """Return the variables with which programs find a host's libvirtd and the unpacked commands."""
    return {
        "XDG_RUNTIME_DIR": f"{state}/run",
        "XDG_CONFIG_HOME": f"{state}/etc",
        "XDG_CACHE_HOME": f"{state}/cache",
        "XDG_DATA_HOME": f"{state}/data",
        "LIBVIRT_DEFAULT_URI": uri(state.name),
        "PATH": f"{os.environ.get('PATH', '')}:/usr/bin:/usr/sbin",
    }


def serve(daemons: list[Supervised], others: list[Supervised]) -> NoReturn:
    """Act as init: restart services, reap orphans, and stop everything on a signal."""
    received = None
    services = [*daemons, *others]
    # After a suspension Python may return an invalid signal number.
    while received is None or received.si_signo not in STOPS:
        for service in services:
            if not service.pid and service.start_at <= time.monotonic():
                start(service)
            with contextlib.suppress(FileNotFoundError):
                if service.log.stat().st_size > LOG_BYTES_MAX:
                    shutil.copyfile(service.log, f"{service.log}.1")
                    os.truncate(service.log, 0)
        received = signal.sigtimedwait(SIGNALS, RESTART_SECONDS / 2)
        reap(services)
    stop(others, services, SERVICES_STOP_SECONDS_MAX)
    stop(daemons, services, DAEMONS_STOP_SECONDS_MAX)
    with contextlib.suppress(ProcessLookupError):
        os.kill(-1, signal.SIGTERM)  # guests: QEMU flushes their disks and exits
    deadline = time.monotonic() + GUESTS_STOP_SECONDS_MAX
    while reap(services) and time.monotonic() < deadline:
        signal.sigtimedwait({signal.SIGCHLD}, 0.1)
    sys.exit(0)


def stop(group: list[Supervised], services: list[Supervised], seconds: float) -> None:
    """Stop the services in `group`, and kill those that still run after `seconds`."""
    for number, deadline in ((signal.SIGTERM, time.monotonic() + seconds), (signal.SIGKILL, float("inf"))):
        for service in group:
            if service.pid:  # 0 would signal the whole process group
                os.kill(service.pid, number)
        while reap(services) and any(service.pid for service in group) and time.monotonic() < deadline:
            signal.sigtimedwait({signal.SIGCHLD}, 0.1)


def start(service: Supervised) -> None:
    output = (os.POSIX_SPAWN_OPEN, 1, str(service.log), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        service.pid = os.posix_spawnp(
            service.command[0],
            service.command,
            os.environ,
            file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0), output, (os.POSIX_SPAWN_DUP2, 1, 2)],
            setsid=True,
            setsigmask=(),
            setsigdef=(signal.SIGPIPE,),
        )
    except OSError as error:
        log_line(f"{service.command[0]} cannot be started: {error}")
        service.start_at = time.monotonic() + RESTART_SECONDS


def reap(services: list[Supervised]) -> bool:
    """Reap ended processes. Return whether any process is left."""
    try:
        while True:
            pid, wait_status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:  # all that are left still run
                break
            for service in services:
                if service.pid == pid:
                    status = os.waitstatus_to_exitcode(wait_status)
                    last = service.log.read_text(errors="replace").splitlines()[-1:] if status else []
                    log_line(": ".join([f"{service.command[0]} ended with status {status}", *last]))
                    service.pid = 0
                    service.start_at = time.monotonic() + RESTART_SECONDS
    except ChildProcessError:
        return False
    return True


def log_line(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


def main(arguments: list[str]) -> int:
    """Run the host that `command` describes; without arguments, only test that namespaces work."""
    if arguments:
        packages, state, commands = json.loads(arguments[0])
        return run(Path(packages), Path(state), [Supervised(words, Path(log)) for log, words in commands.items()])
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "root", *HOSTS.parts[1:]).mkdir(parents=True)
        child = fork_inside(Path(folder), Path(folder))
        if not child:
            os._exit(0)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
