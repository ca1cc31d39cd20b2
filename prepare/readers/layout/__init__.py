"""Finds where a table lies in a file, from its first and last rows: its separator, its header and its footer.

A clean table has a header, rows of one width, and cells that fit their column's type. It is read as it is written.
A row is taken for something else only if its shape or its types differ from those of the examples, never for its words.
"""
