"""The market logic of a node.

Start at `node.py`, which sells and verifies compute, or `buyer/service.py`, which buys it.
"""
