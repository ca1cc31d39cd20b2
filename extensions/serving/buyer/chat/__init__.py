"""Conversations with served models, hub models and the buyer's own adapters. Nothing here imports torch."""
