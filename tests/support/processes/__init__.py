"""Runs cyxnode as real processes."""
