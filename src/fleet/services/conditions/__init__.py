"""The one list of troubles: finding them, and what the API shows of them.

`model/conditions/condition.py` has the kinds.
"""
