"""Reads the Solana accounts and transactions of earlier releases."""
