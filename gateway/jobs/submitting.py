"""`POST /v1/jobs`: prompts for one model, sold as a job. Its answers come when jurors have found them right."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from ...client.asking import wish_for
from ...protocol.errors import LocalError
from ...protocol.inference import InferTask
from ...protocol.units import MicroCyx, parse_cyx
from ..dialects.fields import Body
from ..dialects.law import LawFields, Temperature
from ..dialects.reply import written
from ..dialects.tasks import Text, checked, form_of, tokens_of
from ..door.orders import Orders
from ..lines.market import Market

HARMLESS = frozenset(["client_key", "metadata", "timestamp"])


class JobFields(LawFields, kw_only=True):
    """What is ordered. `budget` is the most that it may cost, in CYX; without one the highest live price holds."""

    model: str
    prompt: Text | list[Text]
    type: str = "inference"
    system: str = ""
    max_tokens: int | None = None
    temperature: Temperature = 0
    seed: int = 0
    response_format: dict[str, Any] | None = None
    budget: str | float | None = None


JOB = Body(JobFields, harmless=HARMLESS)


async def submit(market: Market, orders: Orders, request: Request) -> Response:
    """Order answers that a jury verifies. Returns once the job is about to be announced."""
    asked = await JOB.read(request)
    if asked.type not in ("inference", "infer"):
        raise LocalError("is no kind that is ordered here", field="type", fix="inference; trainings by cyxnode submit")
    task = InferTask(
        prompts=(asked.prompt,) if isinstance(asked.prompt, str) else tuple(asked.prompt),
        system=asked.system,
        form=form_of(asked.response_format, "response_format"),
        num_predict=tokens_of(asked.max_tokens),
        **asked.law,
    )
    budget = MicroCyx(0) if asked.budget is None else parse_cyx(str(asked.budget), field="budget")
    wish = wish_for(await market.find(asked.model, vectors=False, judged=True), checked(task, "prompt"), budget)
    name, now = await orders.place(request.scope["key"], wish), datetime.now(UTC)
    starts = now + timedelta(seconds=market.service.starts_in_s(wish) or 0)
    told = {"submitted_at": now.isoformat(), "estimated_start": starts.isoformat()}
    return written({"job_id": name, "status": "pending", **told}, status=202)
