"""`fleet ctl restore-guests`: finding the guests that have vanished, and planning how each comes back."""
