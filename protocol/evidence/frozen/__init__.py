"""Receipt verifiers, frozen per version with their own message types and constants (docs/internals/releases.md)."""
