"""The variants of a training order what separate captures would, and share all that they can."""

import json
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from cyxnode.client.training.captures.reuse import Captures
from cyxnode.client.training.finetuning import Finetuning
from cyxnode.client.training.variants import plans_for, trainings_for
from cyxnode.prepare.finetuning import lora
from cyxnode.prepare.finetuning.resolving import resolved_spec
from cyxnode.prepare.jobs import job as job_module
from cyxnode.prepare.request import capture_calls, capture_file, capture_files, capture_graph, training_request
from cyxnode.prepare.spec import FinetuneSpec, TrainSpec
from cyxnode.prepare.spec.graph_request import read_request
from cyxnode.prepare.spec.late_settings import ADAPTER_SETTINGS, LATE_SETTINGS
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.order import encode_order
from cyxnode.scheduler.buyer.terms import terms_of
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.commands import EXAMPLES

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
JOB_FILE = """
import pathlib, torch
with open(pathlib.Path(__file__).with_name("runs"), "a") as _log:
    _log.write("run ")
model = torch.nn.Linear(2, 1)
data = torch.randn(40, 2), torch.randn(40, 1)
batch_size = 8
"""
TRAINER_SCRIPT = """
import pathlib, torch, transformers
with open(pathlib.Path(__file__).with_name("runs"), "a") as log:
    log.write("run ")

class Model(torch.nn.Linear):
    def forward(self, x, labels):
        return {"loss": (super().forward(x) - labels).square().mean()}

class OwnTrainer(transformers.Trainer):
    def compute_loss(self, model, inputs, **_):
        return self.args.learning_rate * model(**inputs)["loss"]

rows = [{"x": torch.randn(2), "labels": torch.randn(1)} for _ in range(16)]
arguments = transformers.TrainingArguments(str(pathlib.Path(__file__).parent), use_cpu=True, eval_strategy="epoch")
%s(Model(2, 1), arguments, train_dataset=rows, eval_dataset=rows).train()
"""
COMMON_CHANGES = {
    "learning_rate": st.sampled_from([1e-3, 2e-4, 1e-10]) | st.floats(1e-6, 0.5),
    "weight_decay": st.sampled_from([0, 0.1, 1e-7]),
    "warmup": st.sampled_from([0, 1, 0.5]),
    "warmup_from_zero": st.booleans(),
    "clip": st.sampled_from([0, 1e-6, 0.3, 1.0]),
    "betas": st.just((0.8, 0.95)),
    "eps": st.just(1e-6),
    "run_name": st.just("other"),
    "max_cost": st.just("2"),
    "no_jury": st.just(True),
}
CHANGES = st.one_of(
    st.fixed_dictionaries({}, optional=COMMON_CHANGES | {"schedule": st.sampled_from(["linear", "cosine"])}),
    st.fixed_dictionaries({"lr_scheduler_type": st.just("inverse_sqrt")}, optional=COMMON_CHANGES),
)


def ordered(request):
    """Return all that a request orders, except for its random secret."""
    order = msgspec.structs.replace(request.order, secret=bytes(32))
    blobs = {cid: bytes(blob) for cid, blob in request.blobs.items()}
    return encode_order(order), replace(request, order=order, blobs=blobs, adapter="")


def counting(module, name):
    return patch.object(module, name, side_effect=getattr(module, name))


@pytest.fixture(scope="module")
def spec(tmp_path_factory):
    folder = tmp_path_factory.mktemp("finetuning")
    (folder / "chats.jsonl").write_bytes(conversations(12))
    pairs = ({"prompt": f"Say {number}", "chosen": str(number), "rejected": "no"} for number in range(8))
    (folder / "pairs.jsonl").write_text("\n".join(map(json.dumps, pairs)))
    model = save_tiny_model(folder / "tiny", layers=1)
    return FinetuneSpec(model=model, data=folder / "chats.jsonl", validation=0.25, target_modules="q_proj")


@pytest.fixture(scope="module")
def home(spec, tmp_path_factory):
    """Return a home whose cache has `spec`, captured with late settings that must leave no trace."""
    home = tmp_path_factory.mktemp("home")
    first = {"lr": 1e-11, "schedule": "cosine", "warmup": 2, "clip": 0.1, "weight_decay": 0.5, "run_name": "first"}
    Finetuning(spec.updated(first), captures=Captures(home))
    return home


def assert_equals_fresh_capture(training, spec):
    job, terms, config = lora.lora_job(spec.model, spec.data, spec, {})
    fresh_request = training_request(job_module.prepare(job), terms_of(terms))
    assert ordered(training.request) == ordered(fresh_request)
    assert json.loads(training.request.adapter)["config"] == config
    assert training.job.origin.resolved == resolved_spec(spec, {}, job, config)
    assert training.job.origin.given == spec


def test_the_lists_name_only_settings():
    assert FinetuneSpec.settings().keys() >= LATE_SETTINGS | ADAPTER_SETTINGS


@settings(max_examples=8)
@given(CHANGES)
def test_a_cached_finetuning_orders_what_a_fresh_capture_would(spec, home, change):
    with patch.object(lora, "lora_data", side_effect=AssertionError("it was captured")):
        (training,) = trainings_for(spec, [change], captures=Captures(home))
    assert_equals_fresh_capture(training, spec.updated(change))


def test_preference_pairs_keep_their_own_default_rate_and_sgd_its_momentum(spec):
    spec = spec.updated({"data": Path(spec.data).with_name("pairs.jsonl"), "optimizer": "sgd"})
    trainings = trainings_for(spec, [{"lr": 0.5, "momentum": 0.9, "nesterov": True}, {"momentum": 0.5}])
    assert trainings[1].request.order.learning_rate_nano == 10_000
    assert_equals_fresh_capture(trainings[1], spec.updated({"momentum": 0.5}))


def test_a_grid_prepares_its_data_once_and_captures_each_rank_once(spec):
    records = map(json.loads, conversations(12).splitlines())  # It can be read only once.
    changes = [{"rank": rank, "lr": rate} for rate in (0.1, 0.2) for rank in (2, 4)]
    with counting(lora, "lora_data") as lora_data, counting(job_module, "prepare") as prepare:
        trainings = trainings_for(spec.updated({"data": None}), changes, objects={"data": records})
    assert (lora_data.call_count, prepare.call_count) == (1, 2)
    requests = [training.request for training in trainings]
    assert len({id(request.blobs[request.order.train]) for request in requests}) == 1
    assert len({request.order.secret for request in requests}) == 4
    recorded = [training.plan.describe().spec for training in trainings]
    assert [(run["alpha"], run["learning_rate"]) for run in recorded] == [(4, 0.1), (8, 0.1), (4, 0.2), (8, 0.2)]
    assert ordered(requests[3]) == ordered(Finetuning(spec.updated(changes[3])).training().request)


def test_data_that_is_used_up_is_not_prepared_a_second_time(spec):
    records = map(json.loads, conversations(12).splitlines())
    with pytest.raises(LocalError, match=r"data: can be read only once.*give a list"):
        plans_for(spec.updated({"data": None}), [{"seed": 1}, {"seed": 2}], objects={"data": records})


@settings(max_examples=5)
@given(st.lists(CHANGES, min_size=2, max_size=2))
def test_a_variant_of_a_job_file_orders_what_a_fresh_capture_would(tmp_path_factory, changes):
    path = tmp_path_factory.mktemp("job") / "job.py"
    path.write_text(JOB_FILE)
    specs = [TrainSpec(job=path).updated(change) for change in changes]
    variant, terms, resolved = capture_files(specs, seed=5)[1]
    assert path.with_name("runs").read_text() == "run "
    fresh, fresh_terms, fresh_resolved = capture_file(specs[1], seed=5)
    assert ordered(training_request(variant, terms)) == ordered(training_request(fresh, fresh_terms))
    assert (resolved, variant.origin) == (fresh_resolved, fresh.origin)


def test_a_job_file_runs_once_for_each_graph_and_always_with_the_same_seed(tmp_path):
    (tmp_path / "job.py").write_text(JOB_FILE)
    changes = [{"lr": rate, "batch_size": size} for rate in (0.5, 0.25) for size in (4, 8)]
    plans = plans_for(TrainSpec(job=tmp_path / "job.py"), changes)
    assert (tmp_path / "runs").read_text() == "run run "
    recorded = [plan.describe().spec for plan in plans]
    assert [{"lr": run["learning_rate"], "batch_size": run["batch_size"]} for run in recorded] == changes
    assert [plan.request.order.steps for plan in plans] == [8, 4, 8, 4]
    assert len({(plan.request.order.first_state, plan.request.order.train) for plan in plans}) == 1


def test_an_optimizer_object_still_refuses_another_rate(tmp_path):
    (tmp_path / "job.py").write_text(JOB_FILE + "optimizer = torch.optim.SGD(model.parameters(), lr=0.5)")
    with pytest.raises(LocalError, match=r"learning_rate: is 0.25, and the optimizer has 0.5"):
        plans_for(TrainSpec(job=tmp_path / "job.py"), [{"lr": 0.5}, {"lr": 0.25}])


@pytest.mark.parametrize(("trainer", "run_count"), [("transformers.Trainer", 1), ("OwnTrainer", 2)])
def test_a_trainers_script_runs_again_only_if_its_own_code_can_read_the_rate(tmp_path, trainer, run_count):
    (tmp_path / "script.py").write_text(TRAINER_SCRIPT % trainer)
    changes = [{"lr": 0.5}, {"lr": 0.25, "schedule": "cosine", "warmup": 2, "weight_decay": 0.1, "clip": 0}]
    specs = [TrainSpec(job=tmp_path / "script.py").updated(change) for change in changes]
    variant = capture_files(specs, seed=5, script_continues=True)[1]
    assert (tmp_path / "runs").read_text() == "run " * run_count
    fresh = capture_file(specs[1], seed=5, script_continues=True)
    assert ordered(training_request(*variant[:2])) == ordered(training_request(*fresh[:2]))


def test_a_module_and_a_model_graph_are_captured_once():
    objects = {"model": torch.nn.Linear(2, 1), "data": (torch.randn(40, 2), torch.randn(40, 1))}

    graph_spec = read_request(EXAMPLES / "digits.json")
    changes = [{"lr": 0.5}, {"lr": 0.25, "eps": 1e-6}]
    with counting(job_module, "prepare") as prepare:
        variants = [plans_for(TrainSpec(batch_size=8), changes, objects=objects)[1], plans_for(graph_spec, changes)[1]]
    assert prepare.call_count == 2
    fresh = [
        *capture_calls([{**objects, "batch_size": 8, **changes[1]}]),
        capture_graph(graph_spec.updated(changes[1])),
    ]
    assert [ordered(plan.request) for plan in variants] == [ordered(training_request(*job)) for job in fresh]
