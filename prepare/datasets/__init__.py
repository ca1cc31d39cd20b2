"""Prepares the buyer's datasets: selects targets, encodes classes and stores named datasets on disk."""
