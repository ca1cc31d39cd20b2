"""The options by which a machine's owner limits the scripts of other members."""

from __future__ import annotations

from dataclasses import dataclass

from ..common.allowed_hosts import check_host
from ..common.options import setting
from ..protocol.errors import LocalError
from ..protocol.limits.scripts import TIME_LIMIT_DEFAULT_S, TIME_LIMIT_MAX_S


def parse_hosts(hosts: tuple[str, ...], field: str = "script-host") -> tuple[str, ...]:
    try:
        return tuple(map(check_host, hosts))
    except LocalError as error:
        raise error.for_field(field) from None


def _parse_time_limit(text: str) -> int:
    from ..scheduler.buyer.terms import parse_duration

    return parse_duration(TIME_LIMIT_MAX_S, f"{TIME_LIMIT_MAX_S // 86_400}d, such as 2h", "script-time-limit", text)


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptConfig:
    """The limits on scripts. Whose scripts may run is not a setting: the owner's consent is stored apart."""

    script_host: tuple[str, ...] = setting(
        (),
        "Let scripts reach this host too, besides Hugging Face, GitHub and the Python and PyTorch package indexes. "
        "Repeatable. The hosts given replace those that `up` has saved; `up --add-script-host` keeps them.",
        metavar="HOST",
        multiple=True,
        parse=parse_hosts,
    )
    script_time_limit: int = setting(
        f"{TIME_LIMIT_DEFAULT_S // 3_600}h",
        "Maximum running time of a script.",
        metavar="DURATION",
        parse=_parse_time_limit,
    )
