"""Classifies the message with which a job has ended.

A sweep fails on a message that names no known cause, because a user would not learn the cause from it either.
"""

from __future__ import annotations

CAUSES_BY_PHRASE = {
    "evicted": "it was evicted, and no other worker took it",
    "no provider is online": "no provider was reachable",
    " busy": "the providers were busy",
    "short of jurors": "too few jurors were online",
    "until jurors are online": "too few jurors were online",
    "too expensive": "the remaining providers cost more than its limit",
    "max_cost": "the remaining providers cost more than its limit",
    "disk space": "the providers' disks were full",
    "free a provider's disk": "the providers' disks were full",
    "waiting for free memory": "other programs held the providers' memory",
    "the chain does not answer": "the founder was off",
    "no other worker accepts": "its worker left, and no other took the job",
}
"""The causes of unsold jobs, by a phrase of the message that their buyer gets. The first match counts."""
SILENCE_PHRASES = ("no node bid (fix", "no node that may take", "no worker that was awarded")


def stated_cause(reason: str) -> str | None:
    return next((cause for phrase, cause in CAUSES_BY_PHRASE.items() if phrase in reason), None)


def reports_silence(reason: str) -> bool:
    return reason.startswith(SILENCE_PHRASES)


def names_spending_limit(reason: str) -> bool:
    return "budget" in reason or "max_cost" in reason
