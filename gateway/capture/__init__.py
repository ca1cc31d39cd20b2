"""Captures jobs in a subprocess, so that the gateway loads neither torch nor a user's model and data."""
