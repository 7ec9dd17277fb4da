"""Telling the operator of conditions and evacuations. `model/conditions/notification.py` has the rules."""
