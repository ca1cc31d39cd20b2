"""The part of `cyxnode network status` that shows who has enrolled, and who may connect."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from ...common.text import aligned, utc_text
from ...node.network.home_names import SHORT_ID_CHARS
from ...node.network.homes import MembershipStatus

if TYPE_CHECKING:
    from ...node.status.status import MemberRow


def membership_lines(status: MembershipStatus, providers: Sequence[MemberRow]) -> Iterator[str]:
    """Yield the table of homes, and the providers that belong to none."""
    yield f"Homes: {len(status.homes)} enrolled, and only they can connect"
    rows = [("id", "name", "enrolled", "providers")]
    for home in status.homes:
        provider_ids = ", ".join(provider.short_id for provider in providers if provider.node in home.nodes)
        rows.append((home.key[:SHORT_ID_CHARS], home.name, utc_text(home.enrolled_at_s), provider_ids or "-"))
    yield from (f"  {line}" for line in aligned(rows))
    if status.not_enrolled:
        latecomers = (provider for provider in providers if provider.node in status.not_enrolled)
        yield "Not enrolled: " + ", ".join(f"{provider.short_id} {provider.name}".strip() for provider in latecomers)
        yield "  Each enrols by itself when it next connects. If you have replaced the invite, it needs the new one."
