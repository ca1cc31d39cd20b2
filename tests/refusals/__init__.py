"""Transactions that trigger each error code of the program."""

from . import accounts, contracts, juries, purses
from .table import TABLE

__all__ = ["TABLE", "accounts", "contracts", "juries", "purses"]
