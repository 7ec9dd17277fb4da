"""A pool of RBD images in a Ceph cluster (ADR 54)."""
