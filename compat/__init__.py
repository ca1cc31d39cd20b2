"""What the command line and a node do with the jobs, receipts, stakes and models of release 0.1.0.

Only `cli` and `node` import this package. Readers and migrations that every user of a store needs lie beside that
store, in modules with `first_` in their names. The old commands are in `cli/legacy`, and the verifier for receipts of
version 1 is in `protocol/evidence/frozen`.
"""
