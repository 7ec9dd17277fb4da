"""The interfaces of a guest: their filter, their MTU, and changes of their networks."""
