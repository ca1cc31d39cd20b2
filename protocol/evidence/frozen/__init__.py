"""Receipt verifiers, frozen per version with their own message types and constants (docs/guides/upgrading.md)."""
