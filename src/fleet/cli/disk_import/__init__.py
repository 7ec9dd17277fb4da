"""Turns the disk files of another hypervisor into qcow2 files, so that no server has to parse their formats."""
