"""A gateway in front of simulated training nodes, in virtual time. Their work has no model, so nothing is captured."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pytest
import trio
from msgspec import structs

from cyxnode.client.record.describing import spec_settings
from cyxnode.client.requester.adapter import AdapterPlan
from cyxnode.client.requester.session import JobSession
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.gateway.app import GatewayContext, gateway
from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.capture.messages import CapturedRun, CaptureTask
from cyxnode.gateway.capture.process import CaptureProcess, ForwardedRounds
from cyxnode.gateway.routing.dispatcher import Dispatcher
from cyxnode.gateway.routing.market import Market
from cyxnode.prepare.datasets.eval_cases import EvalCase
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.buyer.service import open_requester
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.gateway.api_contract import checked
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request

POLLS_MAX = 2_000
HELD_OUT = tuple(EvalCase("row 1", (("user", letter),), letter) for letter in "abcdefghij")


def simulated_request(steps: int, save_steps: int | None = None) -> JobRequest:
    request = sample_request(steps)
    if not save_steps:
        return request
    request = replace(request, order=structs.replace(request.order, save_steps=save_steps))
    return request.with_size(checkpoint_bytes=2_500).with_terms(instalment_s=30)


@dataclass
class RunsWorld:
    """Starts gateways on one home. `captured` lists the tasks that they gave to their capture processes."""

    folder: Path
    keys: Keys
    secret: str
    laptop: Any = None
    session: Any = None
    captured: list[CaptureTask] = field(default_factory=list)

    @asynccontextmanager
    async def gateway(self) -> AsyncIterator[httpx.AsyncClient]:
        network = self.laptop.world
        self.laptop.peer.lives += 1
        ports = network.ports(self.laptop.peer)
        requester = open_requester(ports, network.bootstrap, print, network.min_jurors)
        async with plain_nursery() as nursery, ports.transport.run(), requester as service:
            await trio.sleep(6)
            market = Market(service)
            self.session = JobSession(service, nursery, self.folder)
            context = GatewayContext(market, Dispatcher(market, nursery), Budgets(self.keys), self.session)
            transport = httpx.ASGITransport(checked(gateway(context)))
            headers = {"x-api-key": self.secret}
            async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1/v1", headers=headers) as http:
                yield http
            network.network.kill(self.laptop.peer.node_id)
            nursery.cancel_scope.cancel()

    async def capture(self, task: CaptureTask) -> CapturedRun:
        self.captured.append(task)
        await trio.sleep(5)
        spec = task.spec
        request = simulated_request(spec.max_steps or 20, spec.value("save_steps"))
        request = replace(request, terms=request.terms.updated(spec.term_values()), adapter=AdapterPlan({}).encode())
        nodes = request.terms.nodes or 0
        settings = spec_settings(spec, spec.resolved(objective="sft" if spec.kind == "finetune" else None))
        cases = HELD_OUT if spec.given().get("hold_out") else ()
        return CapturedRun(
            request, settings, False, rounds=3 if nodes else 0, first_round=[request] * nodes, cases=cases
        )


@asynccontextmanager
async def runs_world(folder: Path, monkeypatch: pytest.MonkeyPatch, nodes: int = 1) -> AsyncIterator[RunsWorld]:
    def weights_of(_: Any, blob: Any) -> bytes:
        return write_tensors({"q.lora_A.default.weight": np.frombuffer(blob, np.uint8)})

    async def run_inline(function: Any, *arguments: Any, **_: Any) -> Any:
        """Replace a worker thread, during which virtual time would race ahead."""
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    keys = Keys(folder / "keys")
    world = RunsWorld(folder, keys, keys.add("test"))
    monkeypatch.setattr(CaptureProcess, "capture", world.capture)
    monkeypatch.setattr(ForwardedRounds, "initial_metrics", lambda _: {})
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr("cyxnode.executor.program.document.decode_document", bytes)
    monkeypatch.setattr("cyxnode.executor.steps.delivery.saved_weights", weights_of)
    monkeypatch.setattr("cyxnode.client.requester.adapter.peft_weights", lambda weights, *_: bytes(weights))
    async with open_laptop(nodes, min_jurors=0) as world.laptop:
        yield world


async def upload(http: httpx.AsyncClient, name: str = "chats.jsonl", content: bytes = b'{"text": "a"}') -> str:
    response = await http.post("/files", data={"purpose": "fine-tune"}, files={"file": (name, content)})
    return response.json()["id"]


async def start_run(http: httpx.AsyncClient, **settings: Any) -> str:
    response = await http.post("/runs", json={"model": "me/Tiny", "data": await upload(http), **settings})
    assert response.status_code == 202, response.text
    return response.json()["id"]


async def run_with(http: httpx.AsyncClient, run_id: str, key: str = "finished_at") -> dict[str, Any]:
    """Wait until a run's JSON has a value under `key`, and return that JSON."""
    for _ in range(POLLS_MAX):
        run = (await http.get(f"/runs/{run_id}")).json()
        if run[key]:
            return run
        assert run["status"] != "failed", run["error"]
        await trio.sleep(2)
    raise AssertionError(f"the run has no {key}: {run}")
