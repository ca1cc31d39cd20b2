"""Lengthens the timeouts after which a command shows an incomplete view, so that a busy machine shows a whole one.

`status`, `queue`, `wallet balance` and their relatives give the chain and the peers a few seconds, and then print what
they have. Beside other tests, a healthy process can need longer than that.
"""

from contextlib import ExitStack, contextmanager
from importlib import import_module
from unittest.mock import patch

FACTOR = 10
VIEW_TIMEOUTS = {
    "cli.job.detached": ["WORKER_ASKED_S"],
    "cli.job.queue": ["CHAIN_SURVEY_TIMEOUT_S"],
    "client.network.observer": ["SURVEY_TIMEOUT_S"],
    "client.network.survey": ["SURVEY_TIMEOUT_S"],
    "client.requester.accounts": ["ACCOUNTS_READ_TIMEOUT_S", "PRIVATE_CHAIN_CONTACT_S"],
    "client.requester.queue": ["CHAIN_SURVEY_TIMEOUT_S", "QUEUE_TIMEOUT_S"],
    "client.requester.session": ["ACCOUNTS_READ_TIMEOUT_S", "QUEUE_TIMEOUT_S"],
    "node.status.limits": ["CHAIN_TIMEOUT_S"],
    "node.status.network": ["CHAIN_TIMEOUT_S"],
    "node.status.running": ["NODE_TIMEOUT_S"],
}


@contextmanager
def patient_views():
    # Import all modules first, so that none of them copies a patched value and keeps it.
    modules = {import_module(f"cyxnode.{name}"): constants for name, constants in VIEW_TIMEOUTS.items()}
    with ExitStack() as stack:
        for module, constants in modules.items():
            for constant in constants:
                stack.enter_context(patch.object(module, constant, FACTOR * getattr(module, constant)))
        yield
