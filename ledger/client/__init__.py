"""The port Ledger over any Solana RPC endpoint: monotonic reads, the rate limit, sending and confirming."""
