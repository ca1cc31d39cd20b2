"""Pins a job's result in the user's own Kubo (IPFS) node, for `--pin`."""

from __future__ import annotations

from ...protocol.errors import LocalError, TransientError
from .attaching import as_delivered

ANSWERS_FIX = "inference results are pinned as they arrive, by `cyxnode submit infer --pin`"


def check_pin(pin: bool) -> None:
    """Raise LocalError if pinning is requested and Kubo does not answer. Call this before paying."""
    if pin:
        from ...prepare.ipfs.servers import reachable_kubo

        reachable_kubo()


def pin_result(job: str, result: bytes | memoryview) -> str:
    """Pin a result and return its `ipfs://` URI. Raises LocalError if Kubo fails."""
    from ...prepare.ipfs.servers import reachable_kubo

    try:
        return reachable_kubo().pin(as_delivered(result))
    except (LocalError, TransientError) as error:
        cause = error.message if isinstance(error, LocalError) else str(error)
        fix = f"once Kubo works: cyxnode job result {job} --pin"
        raise LocalError(f"the result is saved, but not pinned: {cause}", field="pin", fix=fix) from None
