"""Buyers, workers and jurors in virtual time."""
