"""The built-in orders with which a node tests its GPU, each captured once for all tests of a process."""

from functools import cache

from cyxnode.node.hardware import models

fixed_order = cache(models.fixed_order)
