"""Describes data for the model editor, and tries the models that it has trained."""
