"""How image files reach a node, and how long they stay."""
