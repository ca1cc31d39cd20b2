"""Limits on the folders that a node's owner lends to script jobs."""

NAME_MAX_CHARS = 64
FOLDERS_PER_NODE_MAX = 64
FOLDERS_PER_JOB_MAX = 16
