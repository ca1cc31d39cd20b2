"""Support for language models that also read images."""
