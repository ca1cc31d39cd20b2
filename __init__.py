"""cyxnode: a peer-to-peer network that sells verified compute.

Each name of the public API is imported when it is first used, so that `import cyxnode` stays quick. Type checkers and
editors read `__init__.pyi` instead.
"""

from importlib import import_module

__version__ = "0.9.0"

_HOMES = {
    "AsyncClient": "client.requester.client",
    "Client": "client.requester.client",
    "ExportedModel": "extensions.serving.export.export",
    "Job": "prepare.jobs.job",
    "PredictJob": "prepare.jobs.predictions",
    "Predictions": "client.training.predict",
    "Recipe": "prepare.jobs.order",
    "Run": "client.training.run",
    "ScriptJob": "extensions.scripts.buyer.job",
    "chat": "extensions.serving.buyer.chat.chat",
    "estimate": "client.training.estimate",
    "evaluate": "extensions.serving.buyer.evaluation.evaluate",
    "export": "extensions.serving.export.export",
    "finetune": "client.training.finetune",
    "from_hub": "prepare.jobs.hub_model",
    "infer": "extensions.serving.buyer.infer",
    "lent_folders": "extensions.scripts.buyer.offered_folders",
    "link_to_hub": "prepare.jobs.hub_model",
    "local_network": "client.local.context",
    "predict": "client.training.predict",
    "push_to_hub": "client.training.hub_push",
    "run_script": "extensions.scripts.buyer.run_script",
    "simulate": "simulation.sweep.simulate",
    "sweep": "client.training.sweep",
    "train": "client.training.train",
    # Errors and warnings
    "ChainRejected": "protocol.errors",
    "ChainUnreachable": "protocol.errors",
    "NetworkReplaced": "protocol.errors",
    "CyxError": "protocol.errors",
    "DataWarning": "prepare.datasets.notes",
    "ExecutionFailed": "protocol.errors",
    "LocalError": "protocol.errors",
    "RemoteError": "protocol.errors",
    "TransientError": "protocol.errors",
}
# Types that the API returns. Their attributes are public, but their constructors are not.
_RETURNED = {
    "AcceptedWork": "scheduler.buyer.purchase.unpaid",
    "Balance": "client.requester.session",
    "ChatResponse": "extensions.serving.buyer.chat.chat",
    "Delay": "scheduler.buyer.log.delays",
    "Blocker": "scheduler.buyer.log.blocker",
    "BlockerCause": "scheduler.buyer.log.blocker",
    "ContractMoney": "scheduler.buyer.log.account",
    "Curve": "client.record.entries",
    "DataSource": "client.record.entries",
    "Estimate": "client.requester.estimate",
    "EvaluatedRow": "extensions.serving.buyer.evaluation.results",
    "Evaluation": "extensions.serving.buyer.evaluation.results",
    "Comparison": "extensions.serving.buyer.evaluation.results",
    "FailedClaim": "protocol.evidence.verification",
    "FileList": "client.requester.script_views",
    "GpuUsage": "client.requester.script_views",
    "JobFile": "client.requester.script_views",
    "JobUsage": "client.requester.script_views",
    "JobActivity": "client.record.activity",
    "JobState": "client.record.states",
    "Outcome": "scheduler.buyer.log.phases",
    "JobSummary": "client.requester.summary",
    "LocalNetwork": "client.local.context",
    "Measured": "scheduler.buyer.request",
    "Money": "scheduler.buyer.log.account",
    "NetworkQueue": "client.requester.queue",
    "OfferedFolder": "extensions.scripts.buyer.offered_folders",
    "PaidUnits": "protocol.evidence.verification",
    "ProviderQueue": "client.requester.queue",
    "QueuedJob": "client.requester.queue",
    "RecordedRun": "client.record.reader",
    "Result": "client.requester.result",
    "RunEvent": "client.record.entries",
    "RunSettings": "client.record.entries",
    "Score": "extensions.serving.buyer.evaluation.scoring",
    "Stage": "scheduler.buyer.request",
    "StageFacts": "scheduler.contract.stage_facts",
    "StartComparison": "scheduler.contract.start_comparison",
    "Study": "simulation.sweep.study",
    "Sweep": "client.runs.sweep_table",
    "SweepRun": "client.runs.sweep_table",
    "Verification": "protocol.evidence.verification",
}
_HOMES |= _RETURNED
__all__ = sorted(_HOMES)


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f".{_HOMES[name]}", __name__), name)


def __dir__() -> list[str]:
    return sorted([*globals(), *_HOMES])
