"""Runs a member's own script as the work of a contract, where the node's owner allows it."""
