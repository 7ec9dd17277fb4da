"""Cutting off a silent node: when fleet may do so, and the devices that do it. `tasks/evacuate.py` follows."""
