"""A pure model of escrow accounts, juror registries and contracts: the program's reference, and a chain for tests."""
