from .client.local.context import LocalNetwork as LocalNetwork
from .client.local.context import local_network as local_network
from .client.record.activity import JobActivity as JobActivity
from .client.record.entries import Curve as Curve
from .client.record.entries import DataSource as DataSource
from .client.record.entries import RunEvent as RunEvent
from .client.record.entries import RunSettings as RunSettings
from .client.record.reader import RecordedRun as RecordedRun
from .client.record.states import JobState as JobState
from .client.requester.client import AsyncClient as AsyncClient
from .client.requester.client import Client as Client
from .client.requester.estimate import Estimate as Estimate
from .client.requester.queue import NetworkQueue as NetworkQueue
from .client.requester.queue import ProviderQueue as ProviderQueue
from .client.requester.queue import QueuedJob as QueuedJob
from .client.requester.result import Result as Result
from .client.requester.script_views import FileList as FileList
from .client.requester.script_views import GpuUsage as GpuUsage
from .client.requester.script_views import JobFile as JobFile
from .client.requester.script_views import JobUsage as JobUsage
from .client.requester.session import Balance as Balance
from .client.requester.summary import JobSummary as JobSummary
from .client.runs.sweep_table import Sweep as Sweep
from .client.runs.sweep_table import SweepRun as SweepRun
from .client.training.estimate import estimate as estimate
from .client.training.finetune import finetune as finetune
from .client.training.hub_push import push_to_hub as push_to_hub
from .client.training.predict import Predictions as Predictions
from .client.training.predict import predict as predict
from .client.training.run import Run as Run
from .client.training.sweep import sweep as sweep
from .client.training.train import train as train
from .extensions.scripts.buyer.job import ScriptJob as ScriptJob
from .extensions.scripts.buyer.offered_folders import OfferedFolder as OfferedFolder
from .extensions.scripts.buyer.offered_folders import lent_folders as lent_folders
from .extensions.scripts.buyer.run_script import run_script as run_script
from .extensions.serving.buyer.chat.chat import ChatResponse as ChatResponse
from .extensions.serving.buyer.chat.chat import chat as chat
from .extensions.serving.buyer.evaluation.evaluate import evaluate as evaluate
from .extensions.serving.buyer.evaluation.results import Comparison as Comparison
from .extensions.serving.buyer.evaluation.results import EvaluatedRow as EvaluatedRow
from .extensions.serving.buyer.evaluation.results import Evaluation as Evaluation
from .extensions.serving.buyer.evaluation.scoring import Score as Score
from .extensions.serving.buyer.infer import infer as infer
from .extensions.serving.export.export import ExportedModel as ExportedModel
from .extensions.serving.export.export import export as export
from .prepare.datasets.notes import DataWarning as DataWarning
from .prepare.jobs.hub_model import from_hub as from_hub
from .prepare.jobs.hub_model import link_to_hub as link_to_hub
from .prepare.jobs.job import Job as Job
from .prepare.jobs.order import Recipe as Recipe
from .prepare.jobs.predictions import PredictJob as PredictJob
from .protocol.errors import ChainRejected as ChainRejected
from .protocol.errors import ChainUnreachable as ChainUnreachable
from .protocol.errors import CyxError as CyxError
from .protocol.errors import ExecutionFailed as ExecutionFailed
from .protocol.errors import LocalError as LocalError
from .protocol.errors import NetworkReplaced as NetworkReplaced
from .protocol.errors import RemoteError as RemoteError
from .protocol.errors import TransientError as TransientError
from .protocol.evidence.verification import FailedClaim as FailedClaim
from .protocol.evidence.verification import PaidUnits as PaidUnits
from .protocol.evidence.verification import Verification as Verification
from .scheduler.buyer.log.account import ContractMoney as ContractMoney
from .scheduler.buyer.log.account import Money as Money
from .scheduler.buyer.log.blocker import Blocker as Blocker
from .scheduler.buyer.log.blocker import BlockerCause as BlockerCause
from .scheduler.buyer.log.delays import Delay as Delay
from .scheduler.buyer.log.phases import Outcome as Outcome
from .scheduler.buyer.purchase.unpaid import AcceptedWork as AcceptedWork
from .scheduler.buyer.request import Measured as Measured
from .scheduler.buyer.request import Stage as Stage
from .scheduler.contract.stage_facts import StageFacts as StageFacts
from .scheduler.contract.start_comparison import StartComparison as StartComparison
from .simulation.sweep.simulate import simulate as simulate
from .simulation.sweep.study import Study as Study

__version__: str
__all__ = [
    "AcceptedWork",
    "AsyncClient",
    "Balance",
    "Blocker",
    "BlockerCause",
    "ChainRejected",
    "ChainUnreachable",
    "ChatResponse",
    "Client",
    "Comparison",
    "ContractMoney",
    "Curve",
    "CyxError",
    "DataSource",
    "DataWarning",
    "Delay",
    "Estimate",
    "EvaluatedRow",
    "Evaluation",
    "ExecutionFailed",
    "ExportedModel",
    "FailedClaim",
    "FileList",
    "GpuUsage",
    "Job",
    "JobActivity",
    "JobFile",
    "JobState",
    "JobSummary",
    "JobUsage",
    "LocalError",
    "LocalNetwork",
    "Measured",
    "Money",
    "NetworkQueue",
    "NetworkReplaced",
    "OfferedFolder",
    "Outcome",
    "PaidUnits",
    "PredictJob",
    "Predictions",
    "ProviderQueue",
    "QueuedJob",
    "Recipe",
    "RecordedRun",
    "RemoteError",
    "Result",
    "Run",
    "RunEvent",
    "RunSettings",
    "Score",
    "ScriptJob",
    "Stage",
    "StageFacts",
    "StartComparison",
    "Study",
    "Sweep",
    "SweepRun",
    "TransientError",
    "Verification",
    "chat",
    "estimate",
    "evaluate",
    "export",
    "finetune",
    "from_hub",
    "infer",
    "lent_folders",
    "link_to_hub",
    "local_network",
    "predict",
    "push_to_hub",
    "run_script",
    "simulate",
    "sweep",
    "train",
]
