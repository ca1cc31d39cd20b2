"""Builds the web app, and serves it with the status that it shows."""
