"""Connects the models to a running node, and reports on them."""
