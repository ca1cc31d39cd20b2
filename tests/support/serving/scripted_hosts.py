"""Small adapter folders, and simulated nodes whose answers to a HostRequest a test decides."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import trio
from safetensors.numpy import save_file

from cyxnode.protocol.messages.hosting import HostRequest, HostStatus
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.node import Node
from cyxnode.scheduler.wire.protocols import HOSTING
from support.market.talkers_world import Talkers

LAYER = "base_model.model.model.layers.0.self_attn.q_proj"
CONFIG = {"peft_type": "LORA", "base_model_name_or_path": "me/Tiny", "r": 2, "lora_alpha": 4}


def lora_tensors(value: float = 1, rank: int = 2) -> dict[str, np.ndarray]:
    shapes = {"A": (rank, 8), "B": (8, rank)}
    return {f"{LAYER}.lora_{side}.weight": np.full(shape, value, "f4") for side, shape in shapes.items()}


def save_adapter(folder: Path, tensors: dict[str, np.ndarray] | None = None, **config: Any) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "adapter_config.json").write_text(json.dumps(CONFIG | config))
    save_file(lora_tensors() if tensors is None else tensors, folder / "adapter_model.safetensors")
    return folder


def run_threads_inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace worker threads, during which virtual time would race ahead."""

    async def run_inline(function: Any, *arguments: Any, **_: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)


@dataclass
class ScriptedHost:
    """Answers a probe with `probe`, and a start with each of `steps` and then with its simulated model."""

    node: Node
    probe: HostStatus = field(default_factory=lambda: HostStatus(state="available"))
    steps: Iterator[HostStatus] = field(default_factory=lambda: iter(()))
    requests: list[HostRequest] = field(default_factory=list)

    @property
    def id(self) -> NodeId:
        return self.node.party.me

    @property
    def starts(self) -> list[HostRequest]:
        return [request for request in self.requests if request.start]

    async def answer(self, signed: Any) -> HostStatus:
        self.requests.append(signed.message)
        ready = HostStatus(state="ready", offer=self.node.compute.offers()[0])
        return next(self.steps, ready) if signed.message.start else self.probe


def scripted_hosts(world: Talkers) -> list[ScriptedHost]:
    hosts = [ScriptedHost(node) for node in world.nodes.values()]
    for host in hosts:
        host.node.party.wire.serve(HOSTING, HostRequest, host.answer)
    return hosts
