"""A guest's CPU model, dedicated cores, huge pages and PCI devices."""
