"""Serves prompts under conversation contracts."""
