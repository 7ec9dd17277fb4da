"""What one operation costs a node's worker, and how soon an idle node starts it."""

from __future__ import annotations
