"""The one list of troubles: finding them, and what the API shows of them. `model/condition.py` has the kinds."""
