"""Datasets at the buyer: targets and classes, and named datasets on disk."""
