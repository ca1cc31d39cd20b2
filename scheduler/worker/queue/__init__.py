"""Decides which open contract holds a slot, and stores that order."""
