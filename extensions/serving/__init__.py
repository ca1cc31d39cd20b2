"""Completions and chats: serving language models, buying their responses, and exporting adapters for them."""
