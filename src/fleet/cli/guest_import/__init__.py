"""Reads the description of another hypervisor's guest, and makes an instance of it."""
