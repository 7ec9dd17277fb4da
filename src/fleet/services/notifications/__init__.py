"""Telling the operator of conditions and evacuations. `model/notification.py` has the rules."""
