"""The response headers that tell a client where the gateway has departed from its request."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from starlette.types import Scope

from ...extensions.serving.router.response_stream import ResponseDetails

IGNORED_HEADER = "x-cyxnode-ignored"
BUDGET_HEADER = "x-cyxnode-budget-max-tokens"
CPU_HEADER = "x-cyxnode-cpu-fallback"
NOTICE_HEADERS = IGNORED_HEADER, BUDGET_HEADER, CPU_HEADER
_NAMES_MAX = 40  # Proxies commonly allow 4 KiB for all headers.
_NAME_MAX_CHARS = 64


def note_ignored(scope: Scope, paths: Iterable[str]) -> None:
    """Remember fields of a request that have no effect. A client chooses their names, so these are sanitised."""
    names = scope.setdefault(IGNORED_HEADER, set())
    for path in paths:
        if len(names) >= _NAMES_MAX:
            names.add("...")
            return
        names.add(re.sub(r"[^A-Za-z0-9_.-]", "?", path[:_NAME_MAX_CHARS]))


def notice_headers(scope: Scope, responses: Sequence[ResponseDetails] = ()) -> dict[str, str]:
    """Return the headers that name the ignored fields, a budget's output limit and a fallback to the CPU."""
    if any(details.is_effort_ignored for details in responses):
        note_ignored(scope, ["reasoning_effort"])
    headers = dict[str, str]()
    if names := scope.get(IGNORED_HEADER):
        headers[IGNORED_HEADER] = ", ".join(sorted(names))
    if limits := [details.budget_max_tokens for details in responses if details.budget_max_tokens]:
        headers[BUDGET_HEADER] = str(min(limits))
    if cpu_notices := [details.cpu_notice for details in responses if details.cpu_notice]:
        headers[CPU_HEADER] = cpu_notices[0]
    return headers
