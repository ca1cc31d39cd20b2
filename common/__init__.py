"""Helpers without a role in the network: files, text, HTTP, lazy imports, and installation hints."""
