"""Training runs that are ordered by their specification, on behalf of API keys."""
