"""One provider that trains and serves two models on a simulated GPU, and two members that buy from it."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import msgspec

from cyxnode.executor.compute import NodeCompute
from cyxnode.executor.slot_set import SlotSet
from cyxnode.extensions.serving.conversations.converse import converse
from cyxnode.extensions.serving.provider.serving import RegistryOnSlot
from cyxnode.node.desktop import Devices
from cyxnode.protocol.inference import InferTask
from cyxnode.scheduler.node import open_node
from cyxnode.simulation.world import world
from support.market.node_world import sample_request
from support.market.queue_world import shared_machine
from support.market.talkers_world import CONVERSATION_REQUEST
from support.serving.shared_gpu import shared_gpu

STEPS_PER_S = 20
QUESTION = InferTask(prompts=("a",), num_predict=2)


class CardSlots:
    """Runs a simulated machine's jobs with their announced memory on the card."""

    def __init__(self, compute, card):
        self._compute = compute
        self._card = card

    def __getattr__(self, name):
        return getattr(self._compute, name)

    @property
    def slots(self):
        return (replace(self._card.capacity.slot(), fingerprint=self._compute.slots[0].fingerprint),)

    @asynccontextmanager
    async def work(self, order):
        size = self._card.slot.demand().memory_mb * 10**6
        async with self._card.work_session(size), self._compute.work(order) as session:
            yield session


@asynccontextmanager
async def gaming_pc(folder):
    async with shared_gpu(folder, small=2, large=8) as card:

        def open_serving_node(ports, compute, settings, kind_hosts):
            node_compute = NodeCompute(CardSlots(compute, card), card.registry)
            return open_node(ports, node_compute, settings, card.registry, kind_hosts=kind_hosts)

        with patch.object(world, "open_node", open_serving_node):
            async with shared_machine() as machine:
                Devices(SlotSet(), (), RegistryOnSlot(card.registry, card.slot)).share_with(machine.node)
                yield machine, card, await machine.buyer("ada"), await machine.buyer("bob")


def training(seconds, memory_gb):
    request = sample_request(seconds * STEPS_PER_S)
    return replace(request, size=replace(request.size, memory_mb=1_000 * memory_gb))


def chat(buyer, card, name):
    order = msgspec.structs.replace(CONVERSATION_REQUEST.order, model=card.ids[name])
    return converse(buyer.service, replace(CONVERSATION_REQUEST, order=order, model=name))
