"""Reads what the released format of job logs stores only as text."""
