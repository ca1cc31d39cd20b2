"""Turns a user's model, data and settings into an order that nodes can run."""
