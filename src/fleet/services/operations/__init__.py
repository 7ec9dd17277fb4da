"""The operations on instances. `kinds.py` is their table, and `acceptance.py` refuses a request by it.

An operation's module has its request and the reports of its node. The node's side has the same name in `agent`.
"""
