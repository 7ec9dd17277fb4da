"""The stages that every release has, by their position in the pipeline."""

# The documented stage numbers and names. A new stage needs no entry.
PROMISED = {
    1: "node_pin",
    2: "node_state",
    3: "scheduling_state",
    4: "is_hypervisor",
    5: "sleepy_pool",
    6: "region",
    7: "arch",
    8: "backend",
    9: "image",
    10: "networks",
    11: "labels",
    12: "cpu_max_per_instance",
    13: "sufficient_idle_cpu",
    14: "sufficient_idle_memory",
    15: "sufficient_free_disk",
    16: "instance_slots",
    17: "gpu",
    18: "affinity_constraints",
    19: "placement_rules",
    20: "affinity",
    21: "queue_state",
    22: "sufficient_idle_disk",
}
