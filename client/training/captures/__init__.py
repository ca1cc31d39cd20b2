"""Lets fine-tunings share a capture: within one command, and through a cache in the home. Only a miss imports torch."""
