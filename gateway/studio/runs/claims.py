"""Lists a training's claims, with the steps that were drawn and the jurors that approved them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from ....client.network.roster import load_roster
from ....client.requester.offline import Offline
from ....client.requester.session import JobSession
from ....common.records import report_damage
from ....common.text import plain_name
from ....protocol.errors import DamagedRecord
from ....protocol.ports.members import PUBLIC
from ....protocol.units import NodeId, base58
from ....scheduler.buyer.log.checks import read_checks
from ....scheduler.buyer.log.job_log import JobLog
from ...runs.training import link_of
from .objects import (
    ClaimOutcome,
    NamedNode,
    RunClaim,
)


class NodeNames:
    """Describes nodes by their id, their owner on the member list, and the name that they give themselves."""

    def __init__(self, session: JobSession) -> None:
        self._members = PUBLIC
        with suppress(Offline):
            self._members = session.service.party.wire.members
        self._names = {member.node: member.name for member in load_roster(session.folder.parent).members}

    def of(self, nodes: Iterable[bytes]) -> list[NamedNode]:
        return [
            NamedNode(
                id=base58(node),
                member=plain_name(self._members.home_of(NodeId(node)) or ""),
                name=self._names.get(node, ""),
            )
            for node in dict.fromkeys(nodes)
        ]


def claim_rows(job_log: JobLog, names: NodeNames) -> Iterator[RunClaim]:
    """Yield a job's recorded claims in order, with steps counted over the whole run.

    `outcome` is the basis of the payment, "open", "failed", or "unknown" until a paid claim is downloaded.
    """
    link = link_of(job_log)
    contracts = [record.contract for record in job_log.account.contracts if record.contract is not None]
    unpaid_outcomes: dict[tuple[bytes, bytes], ClaimOutcome] = {
        (contract.job, contract.unpaid_claim): "failed" for contract in contracts
    }
    if (current := job_log.contract) is not None and current.claim is not None:
        unpaid_outcomes[current.job, current.claim.digest] = "open"
    for job in dict.fromkeys(announcement.job for announcement in job_log.jobs):
        checks = read_checks(job_log.journal, job, report_damage)
        for digest, check in sorted(checks.items(), key=lambda entry: entry[1].first_step):
            yield RunClaim(
                id=f"{base58(job)}/{digest.hex()[:16]}",
                node=link.node,
                first_step=link.steps_before + check.first_step,
                last_step=link.steps_before + check.last_step,
                drawn_steps=[link.steps_before + step for step in check.drawn_steps],
                outcome=check.basis or unpaid_outcomes.get((job, digest), "unknown"),
                jury=names.of(check.jury),
                approvers=names.of(check.approvers),
                is_confirmed=check.is_confirmed,
            )


def claim_warnings(job_log: JobLog) -> list[str]:
    """Return a warning for each damaged record, which `claim_rows` has to leave out."""
    errors = list[DamagedRecord]()
    for announcement in job_log.jobs:
        read_checks(job_log.journal, announcement.job, errors.append)
    return [error.message for error in errors]
