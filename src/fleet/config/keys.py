"""Every configuration key, by name."""

from fleet.model.config.cluster_config import CLUSTER_KEYS
from fleet.model.config.machine_config import MACHINE_KEYS

KEYS = MACHINE_KEYS | CLUSTER_KEYS
