"""Local chains, wallets and contracts."""
