"""The ways in which a public RPC endpoint differs from the local chain, and the text that selects them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Final

from ...protocol.errors import LocalError


@dataclass(frozen=True, slots=True)
class EndpointBehavior:
    """The traits of a public endpoint to imitate. With the defaults, it answers like the plain local chain."""

    commitment: bool = False
    """`confirmed` follows `processed` after one or two slots, and `finalized` after 32."""
    lag: float = 0.0
    """Share of the calls that the load balancer sends to a node that is one to four slots behind."""
    drops: float = 0.0
    """Share of the accepted `sendTransaction` calls whose transaction never reaches a leader."""
    latency: int = 0
    """Round-trip time of a call in milliseconds. With any latency, a transaction lands one or two slots later."""
    rate_limit: int = 0
    """Calls in 10 seconds from one address, of which 40% may be of one method, and 10% of a history method."""
    slot_ms: int | None = None
    """The slot time, if it is not the cluster's own."""
    version_1: float = 0.0
    """Share of the transactions after which a third party names the same accounts in a version 1 transaction."""
    restarts: int = 0
    """Mean number of seconds between restarts, after each of which the node replays older slots."""
    no_history: bool = False
    no_program_accounts: bool = False
    small_airdrops: bool = False
    """The faucet gives at most 1 SOL at a time, and answers one address twice in 10 seconds."""


# Maps each option to its default value and its allowed range. A switch has no range.
_OPTIONS: Final[dict[str, tuple[Any, tuple[float, float] | None]]] = {
    "commitment": (True, None),
    "lag": (0.25, (0, 1)),
    "drops": (0.2, (0, 1)),
    "latency": (100, (0, 10_000)),
    "rate-limit": (100, (0, 1_000_000)),
    "slot-ms": (200, (10, 10_000)),
    "version-1": (0.1, (0, 1)),
    "restarts": (120, (0, 1_000_000)),
    "no-history": (True, None),
    "no-program-accounts": (True, None),
    "small-airdrops": (True, None),
}
_PRESETS: Final = {
    "public": ("commitment", "lag", "drops", "latency", "rate-limit", "slot-ms", "version-1"),
    "all": tuple(_OPTIONS),
}
BEHAVIOR_NAMES: Final = (*_PRESETS, *_OPTIONS)


def parse_behavior(text: str, *, field: str = "endpoint") -> EndpointBehavior:
    """Parse a list like `public,drops=0.5,no-history`, in which later entries win. Raises LocalError for `field`."""
    behavior = EndpointBehavior()
    for entry in text.split(","):
        name, has_value, value = (part.strip() for part in entry.partition("="))
        if name not in BEHAVIOR_NAMES:
            fix = f"list some of {', '.join(BEHAVIOR_NAMES)}, separated by commas"
            raise LocalError(f"{name!r} is not a behavior of an endpoint", field=field, fix=fix)
        for option in _PRESETS.get(name, (name,)):
            option_value = _parse_value(name, value, field) if has_value else _OPTIONS[option][0]
            behavior = replace(behavior, **{option.replace("-", "_"): option_value})
    return behavior


def _parse_value(name: str, text: str, field: str) -> Any:
    default, bounds = _OPTIONS.get(name, (None, None))
    if bounds is None:
        raise LocalError(f"{name} takes no value", field=field, fix=f"write {name} alone")
    kind = "a whole number" if isinstance(default, int) else "a number"
    error = LocalError(
        f"{name}={text} is not {kind} from {bounds[0]} to {bounds[1]}", field=field, fix=f"write {name}={default}"
    )
    try:
        value = type(default)(text)
    except ValueError:
        raise error from None
    if not bounds[0] <= value <= bounds[1]:
        raise error
    return value
