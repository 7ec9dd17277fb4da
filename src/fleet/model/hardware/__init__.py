"""A host's cores, huge pages, PCI devices and GPUs."""
