"""Installs and runs real third-party programs."""
