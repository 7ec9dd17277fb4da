"""Networks, interfaces and addresses."""
