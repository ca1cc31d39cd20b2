"""A job's event log, and the status and costs derived from it (pure functions)."""
