"""The local registry of models that a node serves."""
