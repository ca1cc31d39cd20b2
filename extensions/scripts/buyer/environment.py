"""Gives a rerun the record of the earlier job's packages, which only the sandbox reads (`inside/record.py`)."""

from __future__ import annotations

from dataclasses import replace

from msgspec import UNSET, structs

from ....client.requester.script_results import StoredScript
from ....common.screen import print_notes
from ....common.text import plain
from ....protocol.errors import LocalError, Refusal, TransientError
from ....protocol.messages.scripts import OutputRequest, ScriptOutput
from ....protocol.units import JobId, NodeId
from ....scheduler.wire.party import Party
from ....scheduler.wire.protocols import SCRIPT_OUTPUT
from .job import CheckedScript
from .secret_homes import SecretHomes


def with_environment(checked: CheckedScript, record: str) -> CheckedScript:
    """Return a job that gets the versions of a record, unless its requirements have changed."""
    order = structs.replace(checked.order, environment=record or UNSET)
    return replace(checked, order=order, recipe=checked.recipe and structs.replace(checked.recipe, environment=record))


def downloaded_environment(script: StoredScript) -> str | None:
    """Return a job's record, which is empty if it has none, or None if only its worker can tell."""
    if (result := script.result()) is not None:
        return result.environment or ""
    return "" if script.contract is None else None


async def ask_environment(party: Party, worker: NodeId, job: JobId) -> str:
    """Return the record of a job that is not downloaded, or that still runs. Raises LocalError without an answer."""
    request = OutputRequest(job=job, offset=0, wants_environment=True)
    try:
        return (await party.wire.ask(worker, SCRIPT_OUTPUT, request, ScriptOutput)).message.environment or ""
    except Refusal:
        print_notes(["the earlier job's worker has no record of its packages"])
        return ""
    except TransientError:
        problem = "its worker does not answer, and has the only record of its packages"
        raise LocalError(problem, field="job_id", fix="add --upgrade to choose the versions anew") from None


def check_record_author(party: Party, worker: NodeId, checked: CheckedScript) -> None:
    """Raise LocalError unless a record's worker may read a job's secrets, as it could through a package of its own."""
    members = party.wire.members
    home = members.home_of(worker)
    sellers = checked.terms.sellers
    accepted_homes = {*SecretHomes(party.journal, members, party.me).known(), *sellers.homes, *sellers.names}
    if home not in accepted_homes and worker not in sellers.only:
        names = ", ".join(checked.secrets)
        problem = f"{home or 'a former member'} has recorded the packages, and you have not allowed it to read {names}"
        fix = "add --upgrade to choose the versions anew, or --yes to trust that record"
        raise LocalError(plain(problem), field="secret", fix=fix)
