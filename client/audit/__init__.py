"""Audits a training by buying it again from another provider, and comparing the two runs."""
