"""cyxnode: a peer-to-peer network that sells verified compute.

What programs use of it is imported when it is first named, so that `import cyxnode` stays quick. Type checkers and
editors read `__init__.pyi` instead.
"""

from importlib import import_module

__version__ = "0.4.0"

_HOMES = {
    "AsyncClient": "client.requester.client",
    "Client": "client.requester.client",
    "Job": "client.jobs.job",
    "PredictJob": "client.jobs.predictions",
    "Predictions": "client.training.predict",
    "Recipe": "client.jobs.order",
    "Run": "client.training.run",
    "finetune": "client.finetuning.finetune",
    "from_hub": "client.jobs.hub_model",
    "link_to_hub": "client.jobs.hub_model",
    "local_network": "client.local.context",
    "predict": "client.training.predict",
    "train": "client.training.train",
    # what these raise, or warn of
    "ChainRejected": "protocol.errors",
    "ChainUnreachable": "protocol.errors",
    "CyxError": "protocol.errors",
    "DataWarning": "executor.data.notes",
    "ExecutionFailed": "protocol.errors",
    "LocalError": "protocol.errors",
    "RemoteError": "protocol.errors",
    "TransientError": "protocol.errors",
}
__all__ = sorted(_HOMES)
# What the above return. Their attributes are public and their constructors are not; import them for annotations.
_HOMES |= {
    "Balance": "client.requester.desk",
    "JobSummary": "client.requester.summary",
    "Measured": "scheduler.job.wish",
    "Money": "scheduler.chronicle.account",
    "Result": "client.requester.result",
    "Stage": "scheduler.job.wish",
}


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f".{_HOMES[name]}", __name__), name)


def __dir__() -> list[str]:
    return sorted([*globals(), *_HOMES])
