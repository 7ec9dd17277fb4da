"""`sf_extra_packages`: the name of the release, the check of the inventory, and the real `sf-deploy install`."""

import hashlib
import runpy
import subprocess
import zipfile

import pytest

from tests.deploy.images import run
from tests.deploy.roots import PLAYBOOKS
from tests.provision import cannot_run

FILTERS = PLAYBOOKS / "roles/sf_defaults/filter_plugins"
ENTER = 'mount --bind "$0/opt" /opt; exec bash "$@"'
UNSHARE = ("unshare", "--map-root-user", "--mount")
digest = runpy.run_path(str(FILTERS / "sf.py"))["digest"]


def write_wheel(folder, name, version, *requirements):
    path = folder / f"{name}-{version}-py3-none-any.whl"
    info = f"{name}-{version}.dist-info"
    metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    metadata += [f"Requires-Dist: {requirement}" for requirement in requirements]
    folder.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr(f"{info}/METADATA", "\n".join(metadata) + "\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")
    return path


def test_release_without_extra_packages_is_named_after_wheel_and_pins(tmp_path):
    """Another name would reinstall and restart every host."""
    wheel = tmp_path / "fleet.whl"
    wheel.write_bytes(b"wheel")

    assert digest([wheel, ""], []) == hashlib.sha256(b"wheel\0").hexdigest()[:16]


def test_each_change_of_the_packages_makes_a_new_release(tmp_path):
    wheel = str(write_wheel(tmp_path, "by_rack", "1"))
    names = [digest([], packages) for packages in ([], ["a==1"], ["a==2"], ["a==1", wheel])]
    assert digest([], [wheel, "a==1"]) == names[-1]

    write_wheel(tmp_path, "by_rack", "1", "numpy")
    names.append(digest([], ["a==1", wheel]))

    assert len(set(names)) == len(names)


@pytest.mark.system
def test_inventory_check_names_each_wrong_package(tmp_path):
    faults_of = runpy.run_path(str(FILTERS / "sf_inventory.py"))["_extra_package_faults"]

    def faults(packages, *, of_control_host):
        hostvars = {"c1": {"sf_extra_packages": of_control_host}}
        return list(faults_of({"sf_extra_packages": packages, "groups": {"control": ["c1"]}, "hostvars": hostvars}))

    good = ["by-rack==1.0", "by_rack[fast]==2.0rc1", str(write_wheel(tmp_path, "by_rack", "1"))]
    bad = ["by-rack", "by-rack>=1", "by-rack==1.*", "--pre", str(tmp_path), str(tmp_path / "absent.whl")]

    assert faults(good, of_control_host=good) == []
    assert [fault.split('"')[1] for fault in faults(bad, of_control_host=bad)] == bad
    assert faults("a==1", of_control_host="a==1") == ['sf_extra_packages is "a==1"; accepted is a list']
    assert faults([], of_control_host=good) == ["sf_extra_packages differs from that of c1; set it for the group all"]


def install(root, *packages):
    """Install the release `r`, which pins numpy to 1, from an index that has newer versions."""
    if run(*UNSHARE, "echo", "works", check=False) != "works":
        cannot_run("user namespaces are not available")
    (root / "opt/sf/releases").mkdir(parents=True)
    wheel = write_wheel(root / "opt/sf/wheels/r", "sf_fleet", "1", "numpy")
    index = root / "opt/index"
    pinned = write_wheel(index, "numpy", "1")
    write_wheel(index, "numpy", "2")
    write_wheel(index, "sf_fleet", "2")
    write_wheel(index, "named", "3", "needed")
    write_wheel(index, "needed", "4")
    script = (PLAYBOOKS / "roles/sf/files/sf-deploy").read_text()  # the checkout may be below /opt
    return subprocess.run(
        [*UNSHARE, "sh", "-ec", ENTER, root, "-c", script, "sf-deploy", "install", "r", wheel.name, *packages],
        input=f"numpy==1 --hash=sha256:{hashlib.sha256(pinned.read_bytes()).hexdigest()}\n",
        env={"PATH": "/usr/bin:/bin", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/opt/index"},
        capture_output=True,
        text=True,
        check=False,
    )


def installed(root):
    return {path.stem for path in root.glob("opt/sf/venvs/r/lib/*/site-packages/*.dist-info")}


@pytest.mark.system
def test_packages_are_installed_with_their_dependencies(tmp_path):
    wheel = write_wheel(tmp_path / "opt/sf/wheels/r", "by_rack", "1", "sf-fleet", "numpy")

    done = install(tmp_path, wheel.name, "named==3")

    assert done.returncode == 0, done.stderr
    assert {"sf_fleet-1", "numpy-1", "by_rack-1", "named-3", "needed-4"} <= installed(tmp_path)
    assert (tmp_path / "opt/sf/venvs/r/installed").exists()


@pytest.mark.soak
@pytest.mark.parametrize("requirement", ["numpy>=2", "sf-fleet>=2"])
def test_package_cannot_replace_fleet_or_its_pins(tmp_path, requirement):
    wheel = write_wheel(tmp_path / "opt/sf/wheels/r", "by_rack", "1", requirement)

    done = install(tmp_path, wheel.name)

    assert "sf_extra_packages cannot be installed" in done.stderr
    assert {"sf_fleet-1", "numpy-1"} <= installed(tmp_path)
    assert not (tmp_path / "opt/sf/venvs/r/installed").exists()
