"""The gateway's ASGI application: the services behind its routes, and its middleware."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import trio
from msgspec import structs
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match
from starlette.types import ASGIApp

from ..client.requester.offline import OfflineSession
from ..client.requester.session import JobSession
from ..extensions.serving.buyer.evaluation.buying import Observer, Payer, Responses, buy_responses
from ..extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from ..node.status.home import HomeReader
from ..node.status.network import NetworkWatcher
from ..protocol.errors import CyxError
from ..protocol.inference import InferTask
from ..protocol.units import MicroCyx
from ..scheduler.buyer.terms import JobTerms
from .auth.budgets import Budgets
from .auth.gate import AuthMiddleware
from .auth.keys import Key, Keys
from .auth.orders import Orders
from .batches.runner import BatchRunner
from .description import DECLARATIONS
from .dialects.notices import NOTICE_HEADERS
from .dialects.reply import Answer
from .errors import error_response
from .files.files import Files
from .jobs.looking import VisibleJobs
from .jobs.receipts import keep_receipt
from .legacy import migrate_runs
from .page.answers import ResponseHistory
from .page.metrics import Caches
from .page.own_nodes import OwnNodes
from .refusals import Refused
from .routes.serving import Suppliers, bind, shared
from .routing.dispatcher import Dispatcher
from .routing.market import Market
from .routing.request import InferenceRequest
from .runs.catalogue import Catalogue
from .runs.key_models import KeyModels, StoredAdapters
from .runs.planning import ModelSlots
from .runs.runner import Runner
from .runs.stored import KeyRuns
from .runs.training import KeyRun, Training
from .studio.chat.chats import Chats
from .studio.finetune.previews import Previews
from .studio.finetune.quotes import Quotes
from .studio.graph_data import GraphProcesses
from .studio.group import GroupContext
from .studio.runs.evaluations import Evaluations
from .studio.runs.routes import RunsScreen
from .studio.setup.home_setup import HomeSetup
from .studio.workspace import Workspaces

LOCAL_ORIGINS = r"https?://(localhost|127\.0\.0\.1|\[::1\])(:\d+)?"


@dataclass(frozen=True, slots=True)
class GatewayContext:
    """The services that all endpoints share."""

    market: Market
    dispatcher: Dispatcher
    budgets: Budgets
    session: JobSession
    answers: ResponseHistory = field(default_factory=ResponseHistory)
    setup: HomeSetup | None = None
    _adapters: StoredAdapters = field(default_factory=StoredAdapters)

    @property
    def keys(self) -> Keys:
        return self.budgets.keys

    def market_of(self, key: Key) -> Market:
        """Return the market with the key's own fine-tuned models in it."""
        own_models = KeyModels(KeyRuns(self.keys, key), self.session, self.market.hosts, self._adapters)
        return replace(self.market, own_models=own_models, may_use_token=key.sees_all)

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
        stream.remaining_budget = partial(self.budgets.remaining, key)
        stream.charge = partial(charge, stream.charge)
        salted_task = structs.replace(request.task, salt=key.digest)
        response = await self.dispatcher.answer(replace(request, task=salted_task), stream, self.market_of(key))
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

    async def evaluate(
        self, key: Key, requests: Sequence[tuple[str, Sequence[InferTask]]], what: str, observer: Observer
    ) -> Responses:
        """Buy the responses of a key's own models as one job, and charge them to `key`."""
        models = [await self.market_of(key).find_own(name) for name, _ in requests]
        payer = Payer(
            key=key.digest,
            contract_budget=self.dispatcher.router.connector.terms.budget,
            remaining=partial(self.budgets.remaining, key),
            reserve=partial(self.budgets.reserve, key),
            charge=partial(self.budgets.spend, key),
        )
        own_requests = [(model, tasks) for (model, _), (_, tasks) in zip(models, requests, strict=True)]
        terms = JobTerms(sellers=models[-1][1])
        return await buy_responses(self.session, own_requests, terms, what=what, payer=payer, observer=observer)


def gateway(context: GatewayContext, *, local: bool = True, no_key: bool = False, resume: bool = True) -> ASGIApp:
    """Build the application, and with `resume`, continue unfinished batches, runs, exports and job charges.

    With `local`, requests for other hosts and from other origins are refused. With `no_key`, no API key is required.
    Only one gateway of an identity may resume, or the work would be bought twice.
    """
    session = context.session
    session.is_server = True
    app = Starlette(
        exception_handlers={CyxError: _handle_error, 404: _handle_unknown_route, 405: _handle_unknown_route}
    )
    orders = Orders(session, context.budgets)
    own_nodes = OwnNodes(session)
    runner = Runner(context.market, orders, slots=ModelSlots(session.folder.parent))
    runs_screen = RunsScreen(runner, Evaluations(context.evaluate))
    batch_runner = BatchRunner(app, context.keys, session.nursery)
    workspaces = Workspaces(context.keys, no_key)
    chats = Chats(context.keys, session, context.market, context.answer)
    group = GroupContext(session.folder, session.nursery)
    public_paths = {declaration.path for declaration in DECLARATIONS if declaration.access == "public"}
    auth = AuthMiddleware(
        app, context.keys, error_response, public_paths, local=local, open=no_key, tickets=workspaces.tickets
    )
    caches: Caches = {
        "job": session.statuses,
        "node": own_nodes.cache,
        "session": auth.sessions,
        "metrics": session.metrics,
    }

    def runs_of(request: Request) -> KeyRuns:
        return KeyRuns(context.keys, request.scope["key"])

    suppliers: Suppliers = {
        **shared(runner, runs_screen, batch_runner, workspaces, chats, group, own_nodes),
        **shared(_home_reader(session), GraphProcesses(), Previews(session.nursery), Quotes(runner)),
        HomeSetup | None: lambda _: context.setup,
        Budgets: lambda _: context.budgets,
        ResponseHistory: lambda _: context.answers,
        Caches: lambda _: caches,
        Answer: lambda request: partial(context.answer, request.scope["key"]),
        Market: lambda request: context.market_of(request.scope["key"]),
        VisibleJobs: lambda request: VisibleJobs(session, runs_screen.catalogue(request)),
        Key: lambda request: request.scope["key"],
        KeyRuns: runs_of,
        Files: lambda request: runs_of(request).files,
        Catalogue: runs_screen.catalogue,
        KeyRun: lambda request: runs_screen.catalogue(request).run(request.path_params["name"]),
        Training: runs_screen.find,
    }
    offline_message = session.message if isinstance(session, OfflineSession) else None
    app.routes.extend(bind(declaration, suppliers, offline_message) for declaration in DECLARATIONS)
    migrate_runs(context.keys, session.job_index)
    if resume:
        runs_screen.exporter.resume()
    if resume and offline_message is None:
        batch_runner.resume()
        runner.resume()
        orders.resume()
    # Pages served by this machine may read the responses. `AuthMiddleware` refuses all other origins.
    return CORSMiddleware(
        auth, allow_origin_regex=LOCAL_ORIGINS, allow_methods=["*"], allow_headers=["*"], expose_headers=NOTICE_HEADERS
    )


def _home_reader(session: JobSession) -> HomeReader:
    home = session.folder.parent
    if isinstance(session, OfflineSession):
        watcher = NetworkWatcher(home)
    else:
        watcher = NetworkWatcher(home, presence=session.service.presence, ledger=session.service.party.ledger)
    return HomeReader(home, session.nursery, network=watcher)


async def _handle_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, CyxError)
    return error_response(request.url.path, error)


async def _handle_unknown_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    path = request.url.path
    message = f"{request.method} {request.url.path[:96]} is not served by this gateway"
    response = error_response(path, Refused(error.status_code, message, fix="see docs/reference/routes.md"))
    if error.status_code == 405:
        matching_routes = (route for route in request.app.routes if route.matches(request.scope)[0] is not Match.NONE)
        response.headers["allow"] = ", ".join(sorted({method for route in matching_routes for method in route.methods}))
    return response
