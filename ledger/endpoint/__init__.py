"""The local chain served as a public RPC endpoint serves Solana: commitment levels, lag, drops and rate limits."""
