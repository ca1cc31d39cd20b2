"""Decides whether a node bids, and at what price."""
