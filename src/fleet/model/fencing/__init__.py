"""When and how a silent node is cut off, and how it returns."""
