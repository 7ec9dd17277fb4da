"""What a hypervisor is told about a guest, and what it reports."""
