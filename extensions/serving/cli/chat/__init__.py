"""The commands `chat` and `eval`."""
