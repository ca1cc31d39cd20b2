"""Runs script jobs, which are members' own programs, in a bubblewrap sandbox (docs/internals/script-sandbox.md)."""
