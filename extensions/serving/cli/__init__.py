"""The commands that serve, query and export language models."""
