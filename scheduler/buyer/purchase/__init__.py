"""The buyer's supervision of one contract: it fetches what was paid for, gives notice, and closes."""
