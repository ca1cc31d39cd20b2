"""Helpers without a role in the network: files, text, HTTP, lazy imports, and installation hints."""

from .msgspec_threads import protect_msgspec

protect_msgspec()
