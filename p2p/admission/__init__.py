"""Admission control: connection rate limits, bans and the deny list."""
