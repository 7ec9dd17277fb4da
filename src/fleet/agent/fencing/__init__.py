"""What a node does while Ceph blocks it."""
