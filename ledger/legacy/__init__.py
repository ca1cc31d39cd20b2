"""Reads and migrates the Solana accounts, transactions and journals of earlier releases."""
