"""Value types and formulas. This package imports no other part of fleet, does no I/O and reads no clock.

The modules at the top keep their paths. The released Ansible collection imports them, and the playbooks run scripts
that import `errors` under any release.
"""
