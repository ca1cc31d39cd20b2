"""The `gateway` command and API key management."""
