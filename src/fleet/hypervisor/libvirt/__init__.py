"""The driver for real guests. `driver.py` holds its parts."""
