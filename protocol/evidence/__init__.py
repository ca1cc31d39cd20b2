"""Recomputes bid rankings, awards, claims and receipts from signed evidence."""
