"""What one auction costs each of 300 simulated providers.

Twelve buyers order one short job each within 40 s, without faults. `job_kb_per_node` is the TCP payload that a provider
receives on the market topic, with every copy, IHAVE, IWANT, graft and prune, divided by the jobs.
"""

from __future__ import annotations

import re
from collections import Counter
from statistics import fmean

import structlog

from cyxnode.protocol.units import NodeId
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.report.report import report_of
from cyxnode.simulation.run import run_plan
from cyxnode.simulation.world.world import World

PLAN = Plan(seed=0, peers=300, jobs=12, requesters=12, minutes=0.75, steps=20, decoys=0)


def measure() -> dict[str, float]:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    received_bytes = Counter[NodeId]()
    providers = list[NodeId]()

    def count(kind: str, sender: NodeId, receiver: NodeId, topic: str, frame: bytes) -> None:
        if "/trade/" in topic:
            received_bytes[receiver] += len(frame)

    def prepare(world: World) -> None:
        providers.extend(peer.node_id for peer in world.peers)
        world.network.traffic = count

    run = run_plan(PLAN, prepare=prepare)
    report = report_of(run)
    assert report["paid"] == PLAN.jobs, report["phases"]
    bid_counts = re.findall(r"bids (\d+) received", "\n".join(detail for _, _, detail in run.trace.events))
    return {
        "job_kb_per_node": fmean(received_bytes[node] for node in providers) / PLAN.jobs / 1_000,
        "bids_per_award": fmean(map(int, bid_counts)),
        "award_p50_s": report["time_to_award_ms"]["p50"] / 1_000,
    }
