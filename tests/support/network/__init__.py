"""Transports, network conditions and sample messages."""
