"""The gateway's ASGI application: its route tables, authentication and error responses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import trio
from msgspec import structs
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match, Route
from starlette.types import ASGIApp

from ..client.cache import Cache
from ..client.requester.offline import OfflineSession
from ..client.requester.session import JobSession
from ..dashboard.home import HomeReader
from ..dashboard.network import NetworkWatcher
from ..dashboard.web import ASSET_ROUTES, STATUS_PATH
from ..protocol.errors import CyxError
from ..protocol.units import MicroCyx
from ..scheduler.buyer.auction.busy import NodesBusy
from .auth.budgets import Budgets
from .auth.gate import AuthMiddleware
from .auth.keys import Key, Keys
from .auth.orders import Orders
from .auth.owner import OwnerMiddleware
from .batches import serving as batches
from .batches.runner import BatchRunner
from .description import Endpoint, build_openapi
from .dialects import anthropic, ollama, openai
from .dialects.reply import Answer, json_response
from .files import serving as files
from .files.files import Files
from .jobs import deciding, looking
from .jobs.receipts import keep_receipt, show_answer_receipt
from .jobs.submitting import submit
from .offline import OfflineMiddleware
from .page.answers import ResponseHistory
from .page.metrics import metrics
from .page.network import network
from .page.own_nodes import OwnNodes
from .page.page import greet, status
from .refusals import Refused, status_of
from .routing.market import Market
from .routing.response_stream import CompletedResponse, InferenceRequest, ResponseStream
from .routing.router import Router
from .runs import serving as runs
from .runs.key_models import KeyModels, StoredAdapters
from .runs.runner import Runner
from .runs.stored import KeyRuns
from .studio.chat.chats import Chats
from .studio.chat.routes import CHAT_ROUTES
from .studio.finetune.routes import FORM_ROUTES, RunForms
from .studio.graphs import GRAPH_ROUTES
from .studio.group import GROUP_ROUTES, GroupContext
from .studio.runs.routes import TRAINING_ROUTES, RunsScreen
from .studio.workspace import ACCESS_PATH, WORKSPACE_ROUTES, Workspaces
from .tuning import serving as tunings
from .tuning.legacy import migrate_tunings

LOCAL_ORIGINS = r"https?://(localhost|127\.0\.0\.1|\[::1\])(:\d+)?"
GenerationEndpoint = Callable[[Answer, Request], Awaitable[ASGIApp]]
"""An endpoint that generates text. It parses the request and returns the ASGI application that responds."""
GENERATION_ROUTES: dict[str, GenerationEndpoint] = {
    "/v1/chat/completions": openai.chat,
    "/v1/completions": openai.complete,
    "/v1/responses": openai.respond,
    "/v1/messages": anthropic.message,
}
ModelLookupEndpoint = Callable[[Market, Answer, Request], Awaitable[ASGIApp]]
"""An inference endpoint that looks its model up first, to check that it makes embeddings or just that it exists."""
MODEL_LOOKUP_ROUTES: dict[str, ModelLookupEndpoint] = {
    "/api/chat": ollama.chat,
    "/api/generate": ollama.generate,
    "/v1/embeddings": openai.embed,
    "/api/embed": ollama.embed,
    "/api/embeddings": ollama.embed_one,
}
ModelInfoEndpoint = Callable[[Market, Request], Awaitable[Response]]  # reports on models and buys nothing
MODEL_INFO_ROUTES: dict[tuple[str, str], ModelInfoEndpoint] = {
    ("GET", "/v1/models"): openai.list_models,
    ("GET", "/v1/models/{name:path}"): openai.show_model,
    ("GET", "/api/tags"): ollama.tags,
    ("GET", "/api/ps"): ollama.running,
    ("POST", "/v1/messages/count_tokens"): anthropic.count_tokens,
    ("POST", "/api/show"): ollama.show,
    ("GET", "/api/version"): ollama.version,
}
JobEndpoint = Callable[[looking.VisibleJobs, Request], Awaitable[ASGIApp]]
JOB_ROUTES: dict[tuple[str, str], JobEndpoint] = {
    ("GET", "/v1/queue"): looking.show_queue,
    ("GET", "/v1/jobs"): looking.list_jobs,
    ("GET", "/v1/jobs/{name}"): looking.show_job,
    ("DELETE", "/v1/jobs/{name}"): looking.cancel_job,
    ("POST", "/v1/jobs/{name}/accept"): deciding.accept_job,
    ("POST", "/v1/jobs/{name}/retry"): deciding.retry_job,
    ("GET", "/v1/jobs/{name}/events"): looking.watch_job,
    ("GET", "/v1/jobs/{name}/curves"): looking.show_job_curves,
    ("GET", "/v1/jobs/{name}/result"): looking.fetch_result,
    ("GET", "/v1/jobs/{name}/receipt"): looking.show_receipt,
    ("GET", "/v1/answers/{name}/receipt"): show_answer_receipt,
}
FileEndpoint = Callable[[Files, Request], Awaitable[Response]]
FILE_ROUTES: dict[tuple[str, str], FileEndpoint] = {
    ("POST", "/v1/files"): files.upload,
    ("GET", "/v1/files"): files.list_files,
    ("GET", "/v1/files/{name}"): files.show_file,
    ("GET", "/v1/files/{name}/content"): files.read_file,
    ("DELETE", "/v1/files/{name}"): files.remove_file,
}
BatchEndpoint = Callable[[BatchRunner, Request], Awaitable[Response]]
BATCH_ROUTES: dict[tuple[str, str], BatchEndpoint] = {
    ("POST", "/v1/batches"): batches.create_batch,
    ("GET", "/v1/batches"): batches.list_batches,
    ("GET", "/v1/batches/{name}"): batches.show_batch,
    ("POST", "/v1/batches/{name}/cancel"): batches.cancel_batch,
}
RunEndpoint = Callable[[Runner, Request], Awaitable[Response]]
RUN_ROUTES: dict[tuple[str, str], RunEndpoint] = {
    ("POST", "/v1/jobs"): submit,
    ("POST", "/v1/runs"): runs.create_run,
    ("GET", "/v1/runs"): runs.list_runs,
    ("GET", "/v1/run_schemas"): runs.show_schemas,
    ("GET", "/v1/runs/{name}"): runs.show_run,
    ("DELETE", "/v1/runs/{name}"): runs.remove_run,
    ("GET", "/v1/runs/{name}/events"): runs.list_run_events,
    ("GET", "/v1/runs/{name}/curves"): runs.show_run_curves,
    ("POST", "/v1/runs/{name}/cancel"): runs.cancel_run,
    ("POST", "/v1/runs/{name}/rerun"): runs.rerun,
    ("POST", "/v1/fine_tuning/jobs"): tunings.create_tuning,
    ("GET", "/v1/fine_tuning/jobs"): tunings.list_tunings,
    ("GET", "/v1/fine_tuning/jobs/{name}"): tunings.show_tuning,
    ("POST", "/v1/fine_tuning/jobs/{name}/cancel"): tunings.cancel_tuning,
    ("GET", "/v1/fine_tuning/jobs/{name}/events"): tunings.list_events,
    ("GET", "/v1/fine_tuning/jobs/{name}/checkpoints"): tunings.list_checkpoints,
}
# these reveal nothing and cost nothing, so they need no key
PUBLIC_PATHS = frozenset({"/", "/api/version", "/openapi.json", ACCESS_PATH})


@dataclass(frozen=True, slots=True)
class GatewayContext:
    """The services that all endpoints share."""

    market: Market
    router: Router
    budgets: Budgets
    session: JobSession
    answers: ResponseHistory = field(default_factory=ResponseHistory)
    _adapters: StoredAdapters = field(default_factory=StoredAdapters)

    @property
    def keys(self) -> Keys:
        return self.budgets.keys

    def market_of(self, key: Key) -> Market:
        """Return the market with the key's own fine-tuned models in it."""
        own_models = KeyModels(KeyRuns(self.keys, key), self.session, self.market.hosts, self._adapters)
        return replace(self.market, own_models=own_models)

    async def answer(self, key: Key, request: InferenceRequest, stream: ResponseStream) -> CompletedResponse:
        """Route an inference request, charge it to `key`, and record its receipt and timing.

        The task is salted with the key's digest, so that different keys never share a worker's prefix cache.
        """
        started_at = trio.current_time()
        first_text_at = list[float]()

        def on_text(forward_text: Callable[[str], None], text: str) -> None:
            if not first_text_at:
                first_text_at.append(trio.current_time())
            forward_text(text)

        def charge(forward_cost: Callable[[MicroCyx], None], cost: MicroCyx) -> None:
            self.budgets.spend(key, cost)
            forward_cost(cost)

        stream.on_text = partial(on_text, stream.on_text)
        stream.on_reasoning = partial(on_text, stream.on_reasoning)
        stream.reserve = partial(self.budgets.reserve, key)
        stream.charge = partial(charge, stream.charge)
        salted_task = structs.replace(request.task, salt=key.digest)
        response = await self.router.answer(replace(request, task=salted_task), stream, self.market_of(key))
        ended_at = trio.current_time()
        keep_receipt(self.session.service.party, key, response)
        self.answers.add(
            key,
            request.model,
            response,
            first_s=(first_text_at or [ended_at])[0] - started_at,
            took_s=ended_at - started_at,
        )
        return response

    async def call_lookup_endpoint(self, endpoint: ModelLookupEndpoint, request: Request) -> ASGIApp:
        """Call an inference endpoint with the models and the budget of the request's API key."""
        key = request.scope["key"]
        return await endpoint(self.market_of(key), partial(self.answer, key), request)

    async def call_info_endpoint(self, endpoint: ModelInfoEndpoint, request: Request) -> Response:
        """Call a model endpoint with the models of the request's API key. A public path has no key."""
        key = request.scope.get("key")
        return await endpoint(self.market if key is None else self.market_of(key), request)

    async def call_job_endpoint(self, endpoint: JobEndpoint, request: Request) -> ASGIApp:
        """Call a job endpoint with the jobs that the request's API key may see."""
        return await endpoint(looking.VisibleJobs(self.session, self.keys, request.scope["key"]), request)

    async def call_file_endpoint(self, endpoint: FileEndpoint, request: Request) -> Response:
        """Call a file endpoint with the files of the request's API key."""
        return await endpoint(Files(self.keys.folder_of(request.scope["key"])), request)


def gateway(context: GatewayContext, *, local: bool = True, no_key: bool = False, resume: bool = True) -> ASGIApp:
    """Build the application, and with `resume`, continue unfinished batches, runs, exports and job charges.

    With `local`, requests for other hosts and from other origins are refused. With `no_key`, no API key is required.
    Only one gateway of an identity may resume, or the work would be bought twice.
    """

    def bind_api_key(endpoint: GenerationEndpoint) -> Callable[[Request], Awaitable[ASGIApp]]:
        async def respond(request: Request) -> ASGIApp:
            return await endpoint(partial(context.answer, request.scope["key"]), request)

        return respond

    context.session.is_server = True
    orders = Orders(context.session, context.budgets)
    own_nodes = OwnNodes(context.session)
    runner = Runner(context.market, orders)
    routes = [Route(path, bind_api_key(endpoint), methods=["POST"]) for path, endpoint in GENERATION_ROUTES.items()]
    routes += [
        Route(path, partial(context.call_lookup_endpoint, endpoint), methods=["POST"])
        for path, endpoint in MODEL_LOOKUP_ROUTES.items()
    ]
    routes += [
        Route(path, partial(context.call_info_endpoint, handler), methods=[method])
        for (method, path), handler in MODEL_INFO_ROUTES.items()
    ]
    routes += [
        Route(path, partial(context.call_job_endpoint, handler), methods=[method])
        for (method, path), handler in JOB_ROUTES.items()
    ]
    routes += [
        Route(path, partial(context.call_file_endpoint, handler), methods=[method])
        for (method, path), handler in (FILE_ROUTES | GRAPH_ROUTES).items()
    ]
    routes += [
        Route(path, partial(handler, runner), methods=[method]) for (method, path), handler in RUN_ROUTES.items()
    ]
    forms = RunForms(runner)
    routes += [
        Route(path, partial(handler, forms), methods=[method]) for (method, path), handler in FORM_ROUTES.items()
    ]
    runs_screen = RunsScreen(runner)
    routes += [
        Route(path, partial(handler, runs_screen), methods=[method])
        for (method, path), handler in TRAINING_ROUTES.items()
    ]
    routes.append(Route("/v1/answers", context.answers.show))
    chats = Chats(context.keys, context.session, context.market, context.answer)
    routes += [
        Route(path, partial(handler, chats), methods=[method]) for (method, path), handler in CHAT_ROUTES.items()
    ]
    routes.append(Route("/v1/network", partial(network, context.market, own_nodes, context.budgets)))
    routes.append(Route("/openapi.json", _describe))
    routes.append(Route("/", greet))
    routes += ASSET_ROUTES
    workspaces = Workspaces(context.keys, no_key)
    routes += [
        Route(path, partial(handler, workspaces), methods=[method])
        for (method, path), handler in WORKSPACE_ROUTES.items()
    ]
    service = context.session.service
    folder = context.session.folder
    if isinstance(context.session, OfflineSession):
        watcher = NetworkWatcher(folder.parent)
    else:
        watcher = NetworkWatcher(folder.parent, presence=service.presence, ledger=service.party.ledger)
    home = HomeReader(folder.parent, context.session.nursery, network=watcher)
    routes.append(Route(STATUS_PATH, partial(context.call_job_endpoint, partial(status, home))))
    group = GroupContext(folder, context.session.nursery)
    routes += [
        Route(path, partial(handler, group), methods=[method]) for (method, path), handler in GROUP_ROUTES.items()
    ]
    handlers = {CyxError: _handle_error, 404: _handle_unknown_route, 405: _handle_unknown_route}
    app = Starlette(routes=routes, exception_handlers=handlers)
    app.add_middleware(OwnerMiddleware, error_response)
    batch_runner = BatchRunner(app, context.keys, context.session.nursery)
    app.routes.extend(
        Route(path, partial(handler, batch_runner), methods=[method])
        for (method, path), handler in BATCH_ROUTES.items()
    )
    migrate_tunings(context.keys)
    if resume:
        runs_screen.resume_exports()
    if isinstance(context.session, OfflineSession):
        app.add_middleware(OfflineMiddleware, context.session.message, error_response)
    elif resume:
        batch_runner.resume()
        runner.resume()
        orders.resume()
    auth = AuthMiddleware(
        app, context.keys, error_response, PUBLIC_PATHS, local=local, open=no_key, tickets=workspaces.tickets
    )
    caches: dict[str, Cache[Any, Any]]
    caches = {
        "job": context.session.statuses,
        "node": own_nodes.cache,
        "session": auth.sessions,
        "metrics": context.session.metrics,
    }
    app.routes.append(Route("/metrics", partial(metrics, context.answers, caches)))
    # Pages served by this machine may read the responses. `AuthMiddleware` refuses all other origins.
    return CORSMiddleware(auth, allow_origin_regex=LOCAL_ORIGINS, allow_methods=["*"], allow_headers=["*"])


def error_response(path: str, error: CyxError) -> Response:
    """Return `error` in the format of the API that `path` belongs to, with a header that says whether to retry."""
    if path.startswith("/v1/messages"):
        body = anthropic.error_body(error)
    elif path.startswith("/api/"):
        body = ollama.error_body(error)
    else:
        body = openai.error_body(error)
    status = status_of(error)
    headers = {"x-should-retry": "true" if status in (429, 503) else "false"}
    if isinstance(error, NodesBusy):  # An SDK's own retries would only keep the message from its user.
        headers["x-should-retry"] = "false"
        if error.wait_s is not None:
            headers["retry-after"] = str(error.wait_s)
    return json_response(body, status=status, headers=headers)


async def _handle_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, CyxError)
    return error_response(request.url.path, error)


async def _handle_unknown_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    path = request.url.path
    message = f"{request.method} {request.url.path[:96]} is not served by this gateway"
    response = error_response(path, Refused(error.status_code, message, fix="see docs/gateway.md"))
    if error.status_code == 405:
        matching_routes = (route for route in request.app.routes if route.matches(request.scope)[0] is not Match.NONE)
        response.headers["allow"] = ", ".join(sorted({method for route in matching_routes for method in route.methods}))
    return response


async def _describe(_: Request) -> Response:
    tables: tuple[dict[tuple[str, str], Endpoint], ...] = (
        MODEL_INFO_ROUTES,
        JOB_ROUTES,
        CHAT_ROUTES,
        FILE_ROUTES,
        FORM_ROUTES,
        GRAPH_ROUTES,
        WORKSPACE_ROUTES,
        GROUP_ROUTES,
        BATCH_ROUTES,
        RUN_ROUTES,
        TRAINING_ROUTES,
    )
    endpoints: list[tuple[str, str, Endpoint]] = [
        ("POST", path, endpoint) for path, endpoint in GENERATION_ROUTES.items()
    ]
    endpoints += [("POST", path, endpoint) for path, endpoint in MODEL_LOOKUP_ROUTES.items()]
    endpoints += [(method, path, endpoint) for table in tables for (method, path), endpoint in table.items()]
    return json_response(build_openapi(endpoints, PUBLIC_PATHS))
