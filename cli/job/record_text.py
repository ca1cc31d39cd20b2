"""The lines of `job status` that show how a run was made."""

from __future__ import annotations

import json

from ...client.record.reader import with_dead_step_rule
from ...client.record.scores import scores_of
from ...client.record.store import RunRecord
from ...client.record.views import NOT_RECORDED
from ...common.text import plain

VALUE_WIDTH = 200  # A chat template is cut here, and --json has all of it.


def record_lines(record: RunRecord | None, job: str) -> list[str]:
    settings = None if record is None else record.settings()
    if record is None or settings is None:
        return [f"run           {NOT_RECORDED}"]
    lines = [f"{kind:13} {path}" for kind, path in record.files().items() if kind in ("adapter", "config")]
    if weights := record.combined_weights():
        lines.append(f"run weights   {weights}")
    sources = settings.data | ({"script": settings.script} if settings.script else {})
    for name, source in sources.items():
        lines.append(f"{name:13} {source.path or 'as captured'} ({source.hash or 'no hash'})")
    lines += [f"{'' if index else 'scores':13} {score}" for index, score in enumerate(scores_of(record))]
    lines.append(f"curves        cyxnode job metrics {job}")
    for index, (name, value) in enumerate(with_dead_step_rule(settings.spec, record).items()):
        lines.append(f"{'' if index else 'settings':13} {name} = {_value_text(value)}")
    for index, (name, description) in enumerate(settings.objects.items()):
        lines.append(f"{'' if index else 'objects':13} {name} = {_value_text(description)}")
    return [plain(line) for line in lines]


def _value_text(value: object) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= VALUE_WIDTH else f"{text[:VALUE_WIDTH]}..."
