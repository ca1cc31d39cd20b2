"""The endpoints that prepare a run. Those with a body take that of `POST /v1/runs`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
from starlette.requests import Request
from starlette.responses import Response

from ....frontend.spec import FinetuneSpec
from ....protocol.errors import LocalError
from ...dialects.fields import read_object
from ...dialects.reply import json_response
from ...limits import FILE_MAX_BYTES
from ...runs.runner import Runner
from ...runs.serving import run_schemas, spec_of_run
from ...runs.stored import KeyRuns
from .previews import PREVIEW_SETTINGS, Previews
from .quotes import Quotes
from .settings import command_json, error_json, setting_errors
from .suggestions import SUGGESTED_MODELS, example_file

_FORM_ID_MAX_CHARS = 64


class RunForms:
    """The state behind the forms of all keys."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self.previews = Previews(runner.orders.session.nursery)
        self.quotes = Quotes(runner)

    def runs_of(self, request: Request) -> KeyRuns:
        return self._runner.runs_of(request.scope["key"])


async def show_form(forms: RunForms, request: Request) -> Response:
    """Get what a form for a run needs: the schemas, suggested models and the size limit of an upload."""
    return json_response(
        {
            "schemas": run_schemas(),
            "models": SUGGESTED_MODELS,
            "preview_settings": PREVIEW_SETTINGS,
            "file_max_bytes": FILE_MAX_BYTES,
        }
    )


async def add_example(forms: RunForms, request: Request) -> Response:
    """Add the example conversations to the key's files."""
    return json_response(await trio.to_thread.run_sync(example_file, forms.runs_of(request).files))


async def check_settings(forms: RunForms, request: Request) -> Response:
    """List the errors in a run's settings, which may be incomplete."""
    errors = await trio.to_thread.run_sync(setting_errors, await read_object(request), forms.runs_of(request))
    return json_response({"status": "ready", "errors": list(map(error_json, errors))})


async def show_command(forms: RunForms, request: Request) -> Response:
    """Write a run's settings as a command."""
    return json_response(command_json(spec_of_run(await read_object(request)), forms.runs_of(request)))


async def poll_preview(forms: RunForms, request: Request) -> Response:
    """Preview and check a fine-tuning's data. Repeat the request while its status is `working`."""
    spec = spec_of_run(await read_object(request))
    if not isinstance(spec, FinetuneSpec):
        raise LocalError("has no preview", field="kind", fix="give finetune")
    return json_response(forms.previews.poll(forms.runs_of(request), _form_id(request), spec))


async def poll_quote(forms: RunForms, request: Request) -> Response:
    """Get a run's providers, start, duration and cost. Repeat the request while its status is `working`."""
    spec = spec_of_run(await read_object(request))
    return json_response(await forms.quotes.poll(forms.runs_of(request), _form_id(request), spec))


async def start_quote(forms: RunForms, request: Request) -> Response:
    """Start the run of a quote. Repeating the request returns the same run."""
    run = await forms.quotes.start(forms.runs_of(request), request.path_params["name"])
    return json_response({"id": run.id, "object": "run"}, status=202)


def _form_id(request: Request) -> str:
    return request.query_params.get("form", "")[:_FORM_ID_MAX_CHARS]


FORM_ROUTES: dict[tuple[str, str], Callable[[RunForms, Request], Awaitable[Response]]] = {
    ("GET", "/v1/studio/form"): show_form,
    ("POST", "/v1/studio/example"): add_example,
    ("POST", "/v1/studio/settings"): check_settings,
    ("POST", "/v1/studio/command"): show_command,
    ("POST", "/v1/studio/previews"): poll_preview,
    ("POST", "/v1/studio/quotes"): poll_quote,
    ("POST", "/v1/studio/quotes/{name}/start"): start_quote,
}
