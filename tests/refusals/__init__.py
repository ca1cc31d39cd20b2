"""Ways to meet each precondition of the program, by its code."""

from . import accounts, contracts, juries, purses
from .table import TABLE

__all__ = ["TABLE", "accounts", "contracts", "juries", "purses"]
