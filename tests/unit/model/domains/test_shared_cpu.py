"""What nodes of different processors share."""

from fleet.model.domains.shared_cpu import SharedCpu, among
from fleet.model.nodes.node import Offer

INTEL = Offer(
    cpu_models=("Haswell", "Westmere", "host-model", "qemu64"),
    cpu_features=("kvm", "lm", "avx2", "ssbd", "vmx", "tcg:lm", "tcg:aes", "tcg:sha-ni"),
)
AMD = Offer(
    cpu_models=("EPYC", "Westmere", "host-model", "qemu64"),
    cpu_features=("kvm", "lm", "avx2", "ssbd", "svm", "tcg:lm", "tcg:aes", "tcg:sha-ni"),
)
WITHOUT_KVM = Offer(cpu_models=("host-model", "qemu64"), cpu_features=("tcg:lm", "tcg:aes"))
ARM = Offer(cpu_models=("host-passthrough",))
ALL = frozenset({INTEL, AMD, WITHOUT_KVM, ARM})


def test_guest_with_kvm_gets_what_both_makers_have_whatever_other_nodes_lack():
    assert among(ALL, has_kvm=True) == SharedCpu(features=("avx2", "lm", "ssbd"), models=("Westmere", "qemu64"))


def test_emulated_guest_gets_what_every_emulator_has():
    assert among(ALL, has_kvm=False) == SharedCpu(features=("aes", "lm"), models=("qemu64",))


def test_alike_nodes_keep_their_own_model_without_the_features_of_newer_microcode():
    older = Offer(cpu_models=INTEL.cpu_models, cpu_features=("kvm", "lm", "avx2"))

    assert among(frozenset({INTEL, older}), has_kvm=True) == SharedCpu(features=("avx2", "lm"), models=None)


def test_nothing_is_shared_among_nodes_that_name_no_features():
    assert among(frozenset({ARM}), has_kvm=True) is None
