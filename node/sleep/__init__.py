"""Keeps a desktop awake while it has work, and frees its GPUs before it sleeps."""
