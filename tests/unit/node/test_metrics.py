"""Tests a node's metrics, their counts during a job, and their HTTP server under malformed requests."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from cyxnode.node.metrics import METRICS, Gauges, slot_samples
from cyxnode.node.metrics_server import open_metrics
from cyxnode.node.status.status import SlotRow
from cyxnode.p2p.figures import TransportFigures, counted
from cyxnode.protocol.errors import ChainUnreachable, LocalError
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict, Transport
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.simulation.world.world import BALANCE, STAKE, open_world
from support.market.node_world import PLAN, add_nodes, sample_request
from support.market.observed_nodes import observed
from support.processes.commands import in_process

FIGURES = TransportFigures(
    connected=2,
    inbound_refused={"host": 3},
    streams_served={"/cyx/1/peers": 7},
    streams_refused={"rate": 1},
    gossip={("trade", "accept"): 5, ("trade", "ignore"): 2, ("presence", "reject"): 9},
    banned=1,
)
OF_DISCOVERY = ("cyxnode_dht_", "cyxnode_lan_", "cyxnode_peers_found_")
"""Told by who is on the real network: tests/network/test_discovery.py."""


class Figured:
    """A simulated node's transport, with the figures of a real one."""

    def __init__(self, transport: Transport, figures: TransportFigures = FIGURES) -> None:
        self._transport = transport
        self._figures = figures
        self.draining = False
        self.presence: PresenceService

    def figures(self) -> TransportFigures:
        return self._figures

    def connected(self) -> frozenset[NodeId]:
        return self._transport.connected()


def parse_metrics(text: bytes) -> dict[str, dict[tuple[str, ...], float]]:
    """Metrics as Prometheus' own parser reads them."""
    found: dict[str, dict[tuple[str, ...], float]] = {}
    for family in text_string_to_metric_families(text.decode()):
        name = f"{family.name}_total" if family.type == "counter" else family.name
        assert METRICS[name].kind == family.type and METRICS[name].help == family.documentation
        found[name] = {tuple(sample.labels.values()): sample.value for sample in family.samples}
    return found


@pytest.mark.slow
async def test_a_node_exports_every_metric_and_counts_its_activity(autojump_clock: object, tmp_path: Path) -> None:
    dashboard = json.loads(in_process(tmp_path, "dashboard", "--grafana").stdout)
    async with open_world(PLAN) as world, observed(world, await add_nodes(world, 6), tmp_path) as observers:
        nodes = [one.node for one in observers]
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        assert buyer.service is not None
        assert (await buyer.service.submit(sample_request())).phase is JobPhase.SETTLED
        await trio.sleep(20)
        gauges = [Gauges(Figured(node.party.wire.transport), node.presence, node) for node in nodes]
        for one, observer in zip(gauges, observers, strict=True):
            one.observer = observer
        raw = [await one.text() for one in gauges]
        assert_all_is_served(dashboard, b"".join(raw).decode())
        texts = list(map(parse_metrics, raw))
        assert set(texts[0]) == {
            name for name, one in METRICS.items() if one.scope != "machine" and not name.startswith(OF_DISCOVERY)
        }

        def total(name: str) -> float:
            return sum(sum(text[f"cyxnode_{name}"].values()) for text in texts)

        assert total("jobs_started_total") == total("jobs_ended_total") == total("claims_paid_total") == 1
        assert total("claims_open") == total("claims_failed_total") == total("lost_micro_cyx_total") == 0
        assert total("jobs_running") == total("contracts_open") == total("verifications_running") == 0
        assert total("stake_micro_cyx") == 6 * STAKE
        assert total("balance_micro_cyx") == total("earned_micro_cyx") == total("earnings_micro_cyx_total") > 0
        assert sum(text["cyxnode_earnings_micro_cyx_total"]["judging",] > 0 for text in texts) == 3
        assert sum(text["cyxnode_bids_total"]["won",] for text in texts) == 1
        assert {reason for text in texts for reason in text["cyxnode_no_work_reason"]} == {("outbid",)}
        assert texts[0]["cyxnode_peers_live"] == {(): 5} and texts[0]["cyxnode_ready"] == {(): 1}
        assert texts[0]["cyxnode_peers_stored"][()] > 0
        assert total("partition_alarm") == total("partition_alarms_total") == total("partition_differing_peers") == 0
        world.network.partition([[nodes[0].party.me, nodes[1].party.me]])
        await trio.sleep(60)
        alarmed = [parse_metrics(await one.text()) for one in gauges]
        assert [text["cyxnode_partition_alarm"] for text in alarmed[:2]] == [{(): 1}] * 2
        assert "4 of 5 nodes" in gauges[0].health_warning()
        assert texts[0]["cyxnode_gossip_received_total"] == {("trade",): 5}
        assert texts[0]["cyxnode_gossip_dropped_total"] == {("trade", "ignore"): 2, ("presence", "reject"): 9}


@pytest.mark.slow
async def test_readiness_names_what_is_missing(autojump_clock: object, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_world(PLAN) as world:
        (node,) = await add_nodes(world, 1)
        transport = Figured(node.party.wire.transport)
        gauges = Gauges(transport, node.presence, node)
        await trio.sleep(3)
        await gauges.refresh()
        assert gauges.not_ready() == ("" if transport.connected() else "no peer is connected")
        for other in transport.connected():
            world.network.kill(other)
        await trio.sleep(1)
        assert gauges.not_ready() == "no peer is connected"

        async def away(*_: object) -> None:
            raise ChainUnreachable("the RPC server is away")

        monkeypatch.setattr(type(node.party.ledger), "purse", away)
        await trio.sleep(20)
        await gauges.refresh()
        assert gauges.not_ready() == "the chain does not answer"
        assert parse_metrics(await gauges.text())["cyxnode_chain_reachable"] == {(): 0}
        transport.draining = True
        assert gauges.not_ready() == "the process is shutting down"


async def test_health_warns_of_a_network_partition() -> None:
    async with served() as (transport, port):
        transport.presence.split.alarm = "3 of 4 nodes of this cell fell silent"
        head, body = await ask(port, b"GET /health HTTP/1.1\r\nHost: [::1]\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200"), "the process lives: nobody should restart it for that"
        assert body == b"ok; warning: the network may be partitioned: 3 of 4 nodes of this cell fell silent\n"


@asynccontextmanager
async def served() -> AsyncIterator[tuple[Figured, int]]:
    """The metrics of a bootstrap node of a simulated world, on a real port."""
    async with open_world(PLAN) as world:
        observer = world.new_peer("observer")
        await world.open_requester(observer, lambda update: None)
        assert observer.service is not None
        presence = observer.service.presence
        transport = Figured(presence.wire.transport)
        transport.presence = presence
        async with open_metrics(("127.0.0.1", 0), Gauges(transport, presence)) as url:
            yield transport, int(url.rsplit(":", 1)[1])


async def ask(port: int, raw: bytes) -> tuple[bytes, bytes]:
    """The head and the body of an answer; the server closes."""
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    async with stream:
        await stream.send_all(raw)
        answer = b"".join([chunk async for chunk in stream])
    head, _, body = answer.partition(b"\r\n\r\n")
    return head, body


async def test_only_metrics_health_and_readiness_are_served() -> None:
    async with served() as (transport, port):
        head, body = await ask(port, b"GET /metrics HTTP/1.1\r\nHost: [::1]\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200") and b"version=0.0.4" in head
        assert set(parse_metrics(body)) == {
            name for name, one in METRICS.items() if one.scope == "all" and not name.startswith(OF_DISCOVERY)
        }
        assert (await ask(port, b"GET /health HTTP/1.1\r\nHost: [::1]\r\n\r\n"))[1] == b"ok\n"
        assert (await ask(port, b"GET /ready?x=1 HTTP/1.1\r\nHost: [::1]\r\n\r\n"))[1] == b"ready\n"
        transport.draining = True
        head, body = await ask(port, b"GET /ready HTTP/1.1\r\nHost: [::1]\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 503") and body == b"not ready: the process is shutting down\n"
        assert (await ask(port, b"GET /../etc/passwd HTTP/1.1\r\nHost: [::1]\r\n\r\n"))[0].startswith(b"HTTP/1.1 404")
        assert (await ask(port, b"POST /metrics HTTP/1.1\r\nHost: [::1]\r\n\r\n"))[0].startswith(b"HTTP/1.1 405")


async def test_a_malformed_request_ends_only_its_own_connection() -> None:
    async with served() as (_, port):
        for raw in (b"\0" * 100 + b"\r\n\r\n", b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\r\n\r\n"):
            head, _ = await ask(port, raw)
            assert head.startswith(b"HTTP/1.1 4"), head
        with suppress(trio.BrokenResourceError):  # cut off before its last byte
            head, _ = await ask(port, b"GET /" + b"x" * 100_000)
            assert head.startswith(b"HTTP/1.1 4"), head
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        await stream.aclose()
        assert (await ask(port, b"GET /health HTTP/1.1\r\nHost: [::1]\r\n\r\n"))[1] == b"ok\n"


async def test_a_port_that_is_taken_and_a_host_that_is_not_loopback_are_named() -> None:
    async with served() as (transport, port):
        gauges = Gauges(transport, PresenceService.__new__(PresenceService))
        for listen in (("127.0.0.1", port), ("0.0.0.0", 0), ("example.org", 0)):
            with pytest.raises(LocalError) as refused:
                async with open_metrics(listen, gauges):
                    pass
            assert refused.value.field == "metrics" and refused.value.fix


def test_verdicts_are_counted_by_the_kind_of_topic() -> None:
    from collections import Counter

    counts: Counter[tuple[str, str]] = Counter()

    def judge(message: GossipMessage) -> GossipVerdict:
        if not message.data:
            raise ValueError("a defect")
        return GossipVerdict(message.data.decode())

    topic = "cyx/1/trade/0123"
    node = NodeId(bytes(32))
    validator = counted(topic, judge, counts)
    for verdict in ("accept", "accept", "ignore"):
        assert validator(GossipMessage(topic, node, node, verdict.encode())).value == verdict
    with pytest.raises(ValueError, match="a defect"):
        validator(GossipMessage(topic, node, node, b""))
    assert counts == {("trade", "accept"): 2, ("trade", "ignore"): 1, ("trade", "reject"): 1}


def assert_all_is_served(dashboard: dict, text: str) -> None:
    """Assert that every metric that a Grafana dashboard queries is served. The GPU sensor readings are faked."""
    served = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    gpu = SlotRow(id="gpu0", kind="cuda", name="GPU", utilization=0.5, temperature_celsius=60, power_watts=200)
    served += [Sample(name, {"slot": "gpu0"}, 1) for name in slot_samples([gpu]) if METRICS[name].scope == "machine"]
    targets = [target for panel in dashboard["panels"] for target in panel["targets"]]
    assert len(targets) > 15
    for target in targets:
        ((name, selector),) = re.findall(r"(cyxnode_\w+)\{(.*?)\}", target["expr"])
        matched = dict(re.findall(r'(\w+)="(\w+)"', selector))
        used = re.findall(r"by \((\w+)\)", target["expr"]) + re.findall(r"\{\{(\w+)", target["legendFormat"])
        labels = [one.labels for one in served if one.name == name and matched.items() <= one.labels.items()]
        assert labels and set(used) <= {"instance", *labels[0]}, target
