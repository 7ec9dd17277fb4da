"""Commands that generate load: replay, simulate and the demo."""
