"""The error for a model that the converter does not support."""

from ....protocol.errors import LocalError


class NeedsGgufFile(LocalError):
    """A model cannot be converted here. The fix ends with "a GGUF file", so that a caller can add who provides it."""
