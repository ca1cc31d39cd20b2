"""Turns a model and its data into a job request. This package runs on the buyer's machine and contacts no node."""
