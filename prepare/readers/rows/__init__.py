"""Reads the rows of a CSV or Excel table, once, as cells of text."""
