"""Reads the performance figures that a job's workers have signed from its receipt. Jurors do not verify them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ...protocol.evidence.receipt import is_version_1, load_receipt
from ...protocol.limits.shared import MICRO


def worker_figures(receipt: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return `compute_time_ms`, `final_metrics`, `gpu_utilization` (0 to 1) and `tokens_generated`, where present.

    Time and utilisation cover all instalments.
    """
    last_claim = (receipt or {}).get("metrics", {})
    if is_version_1(receipt or {}):
        return _first_release_figures(last_claim)
    totals = (receipt or {}).get("total", last_claim)
    figures = {"compute_time_ms": totals["compute_time_ms"]} if "compute_time_ms" in totals else {}
    if "tokens_generated" in last_claim:  # an inference job has a single claim
        figures["tokens_generated"] = last_claim["tokens_generated"]
    if "final_metrics_micro" in last_claim:
        figures["final_metrics"] = {name: micro / MICRO for name, micro in last_claim["final_metrics_micro"].items()}
    if "gpu_utilization_ppm" in totals:
        figures["gpu_utilization"] = totals["gpu_utilization_ppm"] / MICRO
    return figures


def saved_worker_figures(files: Mapping[str, str]) -> dict[str, Any]:
    """Return the workers' figures from a job's receipt file, or an empty dict if that is unreadable."""
    with suppress(OSError, LocalError, KeyError):
        return worker_figures(load_receipt(Path(files["receipt"]).read_bytes()))
    return {}


def _first_release_figures(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return the metrics of a version 1 receipt under today's names."""
    if "total_compute_time_ms" in metrics:
        final = {name: metrics[f"final_{name}_micro"] / MICRO for name in ("loss", "accuracy")}
        return {"compute_time_ms": metrics["total_compute_time_ms"], "final_metrics": final}
    utilization_ppm = metrics.get("gpu_utilization_ppm")
    figures = {name: metrics[name] for name in ("compute_time_ms", "tokens_generated") if name in metrics}
    return figures if utilization_ppm is None else figures | {"gpu_utilization": utilization_ppm / MICRO}
