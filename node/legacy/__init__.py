"""Starts a node whose home and stake are from release 0.1.0."""
