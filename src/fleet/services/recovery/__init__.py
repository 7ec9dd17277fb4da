"""What becomes of the instances, moves and disks of a dead node, and of a node that returns."""
