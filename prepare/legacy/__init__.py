"""Reads what the trainings of earlier releases stored."""
