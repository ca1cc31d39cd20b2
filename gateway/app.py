"""The gateway as an ASGI application: which path speaks which dialect, and the authentication before them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import trio
from msgspec.structs import replace as altered
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match, Route
from starlette.types import ASGIApp

from ..client.cache import Cache
from ..client.requester.session import JobSession
from ..dashboard.home import HomeReader
from ..dashboard.network import NetworkWatcher
from ..dashboard.web import FILES, STATUS_PATH, static_file
from ..protocol.errors import CyxError
from .auth.budgets import Budgets
from .auth.gate import AuthMiddleware
from .auth.keys import Key, Keys
from .auth.orders import Orders
from .batches import serving as batches
from .batches.runner import BatchRunner
from .description import Endpoint, described
from .dialects import anthropic, ollama, openai
from .dialects.reply import Answer, written
from .files import serving as files
from .files.files import Files
from .jobs import looking
from .jobs.graphs import GraphPacker
from .jobs.receipts import keep_receipt, show_answer_receipt
from .jobs.submitting import submit
from .page.answers import Answers
from .page.metrics import metrics
from .page.network import network
from .page.own_nodes import OwnNodes
from .page.page import greet, status
from .refusals import Refused, status_of
from .routing.market import Market
from .routing.response_stream import CompletedResponse, InferenceRequest, ResponseStream
from .routing.router import Router
from .tuning import serving as tunings
from .tuning.tuner import Tuner

OWN_PAGES = r"https?://(localhost|127\.0\.0\.1|\[::1\])(:\d+)?"
Answering = Callable[[Answer, Request], Awaitable[ASGIApp]]
"""An endpoint that has prompts answered: it reads what is asked, and returns what responds."""
ANSWERING: dict[str, Answering] = {
    "/v1/chat/completions": openai.chat,
    "/v1/completions": openai.complete,
    "/v1/responses": openai.respond,
    "/v1/messages": anthropic.message,
}
Finding = Callable[[Market, Answer, Request], Awaitable[ASGIApp]]
"""The same where the model is looked up first: only some make vectors, and some clients ask for nothing else."""
FINDING: dict[str, Finding] = {
    "/api/chat": ollama.chat,
    "/api/generate": ollama.generate,
    "/v1/embeddings": openai.embed,
    "/api/embed": ollama.embed,
    "/api/embeddings": ollama.embed_one,
}
Telling = Callable[[Market, Request], Awaitable[Response]]  # an endpoint that tells what there is
TELLING: dict[tuple[str, str], Telling] = {
    ("GET", "/v1/models"): openai.list_models,
    ("GET", "/v1/models/{name:path}"): openai.show_model,
    ("GET", "/api/tags"): ollama.tags,
    ("GET", "/api/ps"): ollama.running,
    ("POST", "/v1/messages/count_tokens"): anthropic.count_tokens,
    ("POST", "/api/show"): ollama.show,
    ("GET", "/api/version"): ollama.version,
}
Working = Callable[[looking.Counter, Request], Awaitable[ASGIApp]]  # an endpoint for what a key has ordered
WORKING: dict[tuple[str, str], Working] = {
    ("GET", "/v1/jobs"): looking.list_jobs,
    ("GET", "/v1/jobs/{name}"): looking.show_job,
    ("DELETE", "/v1/jobs/{name}"): looking.cancel_job,
    ("GET", "/v1/jobs/{name}/events"): looking.watch_job,
    ("GET", "/v1/jobs/{name}/result"): looking.fetch_result,
    ("GET", "/v1/jobs/{name}/receipt"): looking.show_receipt,
    ("GET", "/v1/answers/{name}/receipt"): show_answer_receipt,
}
Filing = Callable[[Files, Request], Awaitable[Response]]  # an endpoint for the files of a key
FILING: dict[tuple[str, str], Filing] = {
    ("POST", "/v1/files"): files.upload,
    ("GET", "/v1/files"): files.list_files,
    ("GET", "/v1/files/{name}"): files.show_file,
    ("GET", "/v1/files/{name}/content"): files.read_file,
    ("DELETE", "/v1/files/{name}"): files.remove_file,
}
Batching = Callable[[BatchRunner, Request], Awaitable[Response]]  # an endpoint for batches of requests
BATCHING: dict[tuple[str, str], Batching] = {
    ("POST", "/v1/batches"): batches.create_batch,
    ("GET", "/v1/batches"): batches.list_batches,
    ("GET", "/v1/batches/{name}"): batches.show_batch,
    ("POST", "/v1/batches/{name}/cancel"): batches.cancel_batch,
}
Tuning = Callable[[Tuner, Request], Awaitable[Response]]  # an endpoint for fine-tunings
TUNING: dict[tuple[str, str], Tuning] = {
    ("POST", "/v1/fine_tuning/jobs"): tunings.create_tuning,
    ("GET", "/v1/fine_tuning/jobs"): tunings.list_tunings,
    ("GET", "/v1/fine_tuning/jobs/{name}"): tunings.show_tuning,
    ("POST", "/v1/fine_tuning/jobs/{name}/cancel"): tunings.cancel_tuning,
    ("GET", "/v1/fine_tuning/jobs/{name}/events"): tunings.list_events,
    ("GET", "/v1/fine_tuning/jobs/{name}/checkpoints"): tunings.list_checkpoints,
}
FREE = frozenset({"/", "/api/version", "/openapi.json", *FILES})  # paths that tell nothing and cost nothing


@dataclass(frozen=True, slots=True)
class GatewayContext:
    """What all dialects stand on."""

    market: Market
    board: Router
    budgets: Budgets
    session: JobSession
    answers: Answers = field(default_factory=Answers)

    @property
    def keys(self) -> Keys:
        return self.budgets.keys

    async def answer(self, key: Key, asked: InferenceRequest, spoken: ResponseStream) -> CompletedResponse:
        """As `Router.answer`, and charged to a key. What others ask with theirs is read apart from it."""
        begun = trio.current_time()
        heard = list[float]()
        hear = spoken.hear

        def listen(text: str) -> None:
            if not heard:
                heard.append(trio.current_time())
            hear(text)

        spoken.hear, spoken.buying = listen, partial(self.budgets.buying, key)
        spoken.charge = partial(self.budgets.spend, key)
        said = await self.board.answer(replace(asked, task=altered(asked.task, salt=key.digest)), spoken)
        ended = trio.current_time()
        keep_receipt(self.session.service.party, key, said)
        self.answers.add(key, asked.model, said, first_s=(heard or [ended])[0] - begun, took_s=ended - begun)
        return said

    async def work(self, endpoint: Working, request: Request) -> ASGIApp:
        """What a key wants to know of its jobs."""
        return await endpoint(looking.Counter(self.session, self.keys, request.scope["key"]), request)

    async def file(self, endpoint: Filing, request: Request) -> Response:
        """What a key does with its files."""
        return await endpoint(Files(self.keys.folder_of(request.scope["key"])), request)


def gateway(context: GatewayContext, *, local: bool = True, no_key: bool = False) -> ASGIApp:
    """The whole application. `local` and `no_key` are those of `AuthMiddleware`. Unfinished batches resume."""

    def answering(endpoint: Answering) -> Callable[[Request], Awaitable[ASGIApp]]:
        async def respond(request: Request) -> ASGIApp:
            return await endpoint(partial(context.answer, request.scope["key"]), request)

        return respond

    orders = Orders(context.session, context.budgets)
    own = OwnNodes(context.session)
    tuner = Tuner(context.market, orders)
    routes = [Route(path, answering(endpoint), methods=["POST"]) for path, endpoint in ANSWERING.items()]
    routes += [
        Route(path, answering(partial(endpoint, context.market)), methods=["POST"])
        for path, endpoint in FINDING.items()
    ]
    routes += [Route(path, partial(tell, context.market), methods=[how]) for (how, path), tell in TELLING.items()]
    routes += [Route(path, partial(context.work, work), methods=[how]) for (how, path), work in WORKING.items()]
    routes += [Route(path, partial(context.file, serve), methods=[how]) for (how, path), serve in FILING.items()]
    routes += [Route(path, partial(serve, tuner), methods=[how]) for (how, path), serve in TUNING.items()]
    routes.append(Route("/v1/jobs", partial(submit, context.market, orders, GraphPacker()), methods=["POST"]))
    routes.append(Route("/v1/answers", context.answers.show))
    routes.append(Route("/v1/network", partial(network, context.market, own, context.budgets)))
    routes.append(Route("/openapi.json", _describe))
    routes.append(Route("/", greet))
    routes += [Route(path, static_file) for path in FILES]
    service = context.session.service
    folder = context.session.folder
    watcher = NetworkWatcher(folder.parent, presence=service.presence, ledger=service.party.ledger)
    home = HomeReader(folder.parent, context.session.nursery, network=watcher)
    routes.append(Route(STATUS_PATH, partial(context.work, partial(status, home))))
    handlers = {CyxError: _refused, 404: _unknown, 405: _unknown}
    app = Starlette(routes=routes, exception_handlers=handlers)
    batch_runner = BatchRunner(app, context.keys, context.session.nursery)
    app.routes.extend(
        Route(path, partial(serve, batch_runner), methods=[how]) for (how, path), serve in BATCHING.items()
    )
    batch_runner.resume()
    tuner.resume()
    orders.resume()
    auth = AuthMiddleware(app, context.keys, refusal, FREE, local=local, open=no_key)
    caches: dict[str, Cache[Any, Any]]
    caches = {
        "job": context.session.statuses,
        "node": own.kept,
        "session": auth.sessions,
        "metrics": context.session.metrics,
    }
    app.routes.append(Route("/metrics", partial(metrics, context.answers, caches)))
    # pages that this machine serves may read what they get; `AuthMiddleware` refuses all others
    return CORSMiddleware(auth, allow_origin_regex=OWN_PAGES, allow_methods=["*"], allow_headers=["*"])


def refusal(path: str, error: CyxError) -> Response:
    """An error in the words of whoever calls this path, and whether asking again may help."""
    dialect = anthropic if path.startswith("/v1/messages") else ollama if path.startswith("/api/") else openai
    status = status_of(error)
    again = {"x-should-retry": "true" if status in (429, 503) else "false"}
    return written(dialect.error_body(error), status=status, headers=again)


async def _refused(request: Request, error: Exception) -> Response:
    assert isinstance(error, CyxError)
    return refusal(request.url.path, error)


async def _unknown(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    path = request.url.path
    what = f"{request.method} {request.url.path[:96]} is not served by this gateway"
    response = refusal(path, Refused(error.status_code, what, fix="see docs/gateway.md"))
    if error.status_code == 405:
        served = (route for route in request.app.routes if route.matches(request.scope)[0] is not Match.NONE)
        response.headers["allow"] = ", ".join(sorted({method for route in served for method in route.methods}))
    return response


async def _describe(_: Request) -> Response:
    tables: tuple[dict[tuple[str, str], Endpoint], ...] = (TELLING, WORKING, FILING, BATCHING, TUNING)
    endpoints: list[tuple[str, str, Endpoint]] = [("POST", path, endpoint) for path, endpoint in ANSWERING.items()]
    endpoints += [("POST", path, endpoint) for path, endpoint in FINDING.items()]
    endpoints += [(how, path, endpoint) for table in tables for (how, path), endpoint in table.items()]
    return written(described([*endpoints, ("POST", "/v1/jobs", submit)], FREE))
