"""Reads what the run records of earlier releases stored."""
