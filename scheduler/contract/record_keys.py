"""The journal key of contract records, for readers that must not load the network services of `records.py`."""

CONTRACTS_PREFIX = b"case/"
