"""The conversations of the Chat screen, and the models that it offers."""
