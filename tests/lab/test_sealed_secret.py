"""A secret that is sealed under Secure Boot, while AppArmor confines swtpm and only `sf-tpm` opens its states."""

import pytest

from tests.lab.guests import COMMON_MODEL, cpu_model, created
from tests.support.guests.signed_guest import MEMORY_MB, write_signed_disk


@pytest.fixture(scope="module")
def signed_image(lab, host_packages):
    write_signed_disk(lab.control.path("/root/signed.raw"), host_packages)
    lab.fleet("image add signed /root/signed.raw")
    yield "signed"
    lab.fleet("image remove signed")


def test_secret_unseals_after_a_migration_and_the_next_boot(lab, signed_image):
    options = "--node h1 --firmware secure --tpm"
    with (
        cpu_model(lab, COMMON_MODEL),
        created(lab, "vault", options, image=signed_image, memory=f"{MEMORY_MB}M") as vault,
    ):
        vault.wait_for_boot()
        assert vault.run("secure-boot") == "on"
        vault.run("seal sealed-on-h1")

        lab.complete("instance migrate vault --to h2")

        vault.assert_confined_kvm(lab.h2)
        swtpm = lab.h2.run(f"pgrep -f '^[^ ]*swtpm socket .*{vault.uuid}'")
        assert lab.h2.run(f"cat /proc/{swtpm}/attr/current") == f"libvirt-{vault.uuid} (enforce)"
        assert vault.run("unseal") == "sealed-on-h1"

        # Only a boot reads the state from its file, and measures the variables again.
        lab.complete("instance stop vault")
        lab.complete("instance start vault")
        vault.wait_for_boot()

        assert vault.run("unseal") == "sealed-on-h1"
        lab.h2.run(f"runuser -u sf -- test ! -r /var/lib/libvirt/swtpm/{vault.uuid}/tpm2")

    for machine in (lab.h1, lab.h2):
        assert vault.uuid not in machine.run("ls /var/lib/libvirt/swtpm")
