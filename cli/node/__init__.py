"""The commands that run, pause and resume a node, and those of a bootstrap node."""
