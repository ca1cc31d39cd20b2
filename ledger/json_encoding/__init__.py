"""Solana's JSON encodings of accounts and transactions."""
