"""Hosts a network, manages its invite and members, and sets up a provider on it. Nothing here prints or prompts."""
