"""Readers for the records that older releases stored in a journal."""
