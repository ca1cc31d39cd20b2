"""The table of metrics, under the path that release 0.3.0 had for it."""

from ...node.metric_table import METRICS

__all__ = ["METRICS"]
