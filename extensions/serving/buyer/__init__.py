"""Buys responses: chats, inference jobs and evaluations."""
