"""The choice of packages, by the real apt from a local list."""

import shutil

import pytest

from fleet.trial.embedded_hosts.apt import Apt
from fleet.trial.embedded_hosts.packages import BINDING, NO_EXTRAS, PROGRAMS, Extras, choose
from fleet.trial.embedded_hosts.requirements import CannotRunHosts

pytestmark = pytest.mark.skipif(not shutil.which("apt-get"), reason="needs apt-get")

# Each package with its dependencies.
COMMON = dict.fromkeys((*PROGRAMS, BINDING, "zstd", "kmod"), "")
DEBIAN = COMMON | {"linux-image-cloud-amd64": "linux-image-6.1.0-9-cloud-amd64", "linux-image-6.1.0-9-cloud-amd64": ""}
UBUNTU = COMMON | {
    "linux-image-virtual": "linux-image-6.8.0-31-generic",
    "linux-image-6.8.0-31-generic": "kmod, linux-modules-6.8.0-31-generic",
    "linux-modules-6.8.0-31-generic": "",
}


@pytest.fixture
def apt_with(monkeypatch, tmp_path):
    def make(packages, *, broken_source=False):
        fields = "Version: 1\nArchitecture: all\nFilename: unused.deb\nSize: 1\n"
        entries = [f"Package: {name}\nDepends: {depends}\n{fields}" for name, depends in packages.items()]
        (tmp_path / "Packages").write_text("\n".join(entries))
        folders = [tmp_path, tmp_path / "gone"] if broken_source else [tmp_path]
        (tmp_path / "sources.list").write_text("".join(f"deb [trusted=yes] file:{path} ./\n" for path in folders))
        (tmp_path / "apt.conf").write_text(f'Dir::Etc "{tmp_path}"; Dir::State::status "/dev/null";\n')
        monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
        return Apt(tmp_path / "apt")

    return make


def test_ubuntu_kernel_comes_with_its_modules_and_zstd(apt_with):
    programs, kernel = choose(apt_with(UBUNTU), NO_EXTRAS)

    assert kernel == ["linux-image-6.8.0-31-generic", "linux-modules-6.8.0-31-generic"]
    assert set(programs) == {*PROGRAMS, BINDING, "zstd"}


def test_broken_source_and_absent_optional_package_do_no_harm(apt_with):
    programs, kernel = choose(apt_with(DEBIAN, broken_source=True), Extras(if_offered=("kmod", "absent")))

    assert kernel == ["linux-image-6.1.0-9-cloud-amd64"]
    assert set(programs) == {*PROGRAMS, BINDING, "kmod"}


@pytest.mark.parametrize(("broken_source", "remedy"), [(False, "universe"), (True, "check the network.*gone")])
def test_missing_packages_are_named(apt_with, broken_source, remedy):
    offered = {name: "" for name in COMMON if name != "dropbear-bin"}

    with pytest.raises(CannotRunHosts, match=f"does not offer dropbear-bin, linux-image-cloud-amd64 or .*{remedy}"):
        choose(apt_with(offered, broken_source=broken_source), NO_EXTRAS)
