"""The two ways to stop the worker of a cancelled job, and what its buyer is told of the remaining work."""

from __future__ import annotations

import trio

from ....protocol.contract.accounts import Terms
from ....protocol.contract.money import earned
from ....protocol.job_kinds import unit_word
from ....protocol.messages.deal import Stopping
from ....protocol.order import ClaimedOrder, ProgramOrder
from ....protocol.units import format_cyx
from ...contract.events import Reached
from ...contract.stage_facts import StageFacts
from ..log.phases import CANCELLING
from .link import WorkerLink

UNCONFIRMED = "the worker may finish its current instalment, which is then paid"


async def insist_on_notice(link: WorkerLink) -> bool:
    """Return False. With real money, only a notice on the chain keeps a worker from claiming the whole price."""
    await trio.lowlevel.checkpoint()
    return False


async def stop_by_request(link: WorkerLink) -> bool:
    """Return whether the worker confirms a stop. With free money that is better, as a notice allows only one claim."""
    return await link.redial() and await link.ask_to_stop()


def stopping_event(answer: Stopping | None, order: ClaimedOrder, terms: Terms) -> Reached:
    """Return the stage that says where the work ends. `answer` is None if only the chain has the cancellation."""
    if answer is None:
        return Reached.of(CANCELLING, StageFacts(reason=f"the worker does not answer; {UNCONFIRMED}"))
    if not isinstance(order, ProgramOrder):
        return Reached.of(CANCELLING, StageFacts(reason="the worker stops, and claims the work so far"))
    units = min(answer.last_units, order.units)
    last_unit = order.before + units
    unit = unit_word(order.kind, plural=False)
    end = f"about {unit} {last_unit:,}"  # A few more may be computed before the stop takes effect.
    if units > answer.computed_units + 1:
        price = format_cyx(earned(terms, units))
        reason = f"the worker computes until {end} to cover the jurors' fees, for about {price} CYX in all"
        return Reached.of(CANCELLING, StageFacts(reason=reason, last_unit=last_unit))
    reason = f"the worker stops after its current {unit}" + (f", at {end}" if units else "")
    return Reached.of(CANCELLING, StageFacts(reason=reason, last_unit=last_unit, is_at_last_unit=True))
