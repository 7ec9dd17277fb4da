"""Where a node keeps disks. `pool.py` is the interface, and each kind of pool is one folder."""
