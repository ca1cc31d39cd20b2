"""Evaluates an adapter beside its base model, for the command, Python and the studio."""
