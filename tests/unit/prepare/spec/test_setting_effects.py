"""Checks with real models that each setting changes the job, and that a resolved spec orders the same job again."""

import json
import tomllib
from contextlib import chdir
from functools import cache
from pathlib import Path
from unittest.mock import patch

import msgspec
import numpy as np
import pytest
import torch
from PIL import Image

import cyxnode
from cyxnode.client.training.finetuning import Finetuning
from cyxnode.gateway.tuning.translation import spec_of_request
from cyxnode.prepare.finetuning.lora import lora_job
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.jobs.job_request import CachedJob
from cyxnode.prepare.jobs.settings import RECIPE_NAMES
from cyxnode.prepare.request import capture_file
from cyxnode.prepare.spec import FinetuneSpec, TrainSpec
from cyxnode.prepare.spec.files import to_toml
from cyxnode.protocol.errors import LocalError
from support.harness.setting_examples import EXAMPLES, NODES, as_config, as_flags, context_of, examples
from support.hubs.hub_server import COMMIT, serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.commands import in_process

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
MODEL = "import torch\ntorch.manual_seed(0)\nmodel = torch.nn.Linear(2, 2)\n"
FILE_SETTINGS = {"data": "rows.csv", "target": "y", "batch_size": 4, "epochs": 2, "run_name": "rows"}
FINETUNING = {"model": "tiny", "data": "chats.jsonl", "validation": 0.25}
OUTPUTS = {"output", "tensorboard", "pin"}
CHOSEN_BY_DATA = {
    "script_args": ("import sys\ndata = torch.rand(2, 4, len(sys.argv)).unbind()", EXAMPLES["script_args"]),
    "size": ("data = 'images'\nsize = 4", EXAMPLES["size"]),
    "max_length": ("data = 'chats.jsonl'\ntokenizer = 'tiny'", 10),
    "tokenizer": ("data = 'chats.jsonl'\ntokenizer = 'tiny'", "other"),
    "trim_padding": ("import numpy\ndata = dict(numpy.load('tokens.npz'))", True),
    "drawn_epochs": (
        "epochs = 2\ndata = torch.utils.data.DataLoader(range(8), 2, "
        "collate_fn=lambda _: torch.rand(2, 2, 2).unbind())",
        1,
    ),
}


@pytest.fixture(scope="module", autouse=True)
def _files(tmp_path_factory):
    with chdir(tmp_path_factory.mktemp("settings")):
        Path("job.py").write_text(MODEL + "".join(f"{name} = {value!r}\n" for name, value in FILE_SETTINGS.items()))
        for name, count in (("rows.csv", 24), ("more.csv", 32)):
            Path(name).write_text(
                "a,b,y\n" + "".join(f"{row % 3 + 5},{row % 2},{row // 2 % 2}\n" for row in range(count))
            )
        save_tiny_model(Path("tiny"), layers=1)
        save_tiny_model(Path("hub/me/tiny"), layers=1)
        (save_tiny_model(Path("other"), layers=1) / "chat_template.jinja").write_text(EXAMPLES["chat_template"])
        Path("chats.jsonl").write_bytes(conversations(16))
        Path("other.jsonl").write_bytes(conversations(20))
        pairs = ({"prompt": f"Say {number}", "chosen": str(number), "rejected": "no"} for number in range(8))
        Path("pairs.jsonl").write_text("\n".join(map(json.dumps, pairs)))
        Path("gaps.csv").write_text("prompt,completion\n" + "".join(f"{row},{'a' * (row % 2)}\n" for row in range(16)))
        tokens = np.ones((8, 256), np.int64)
        np.savez("tokens.npz", input_ids=tokens, labels=np.where(np.arange(256) < 4, tokens, -100))
        for number in range(4):
            Path(f"images/{number % 2}").mkdir(parents=True, exist_ok=True)
            Image.new("RGB", (4, 4)).save(f"images/{number % 2}/{number}.png")
        lora_job("tiny", "chats.jsonl", FinetuneSpec(rank=3, target_modules="k_proj"), {})[0].model.save_pretrained(
            "start"
        )
        yield


def order_of(prepared, terms):
    """Return all that is ordered, without the order's random secret. The order names its blobs by their hashes."""
    dataset_metrics = () if isinstance(prepared, CachedJob) else tuple(prepared.dataset_metrics)
    return msgspec.structs.replace(prepared.order, secret=b""), terms, dataset_metrics


def order_of_command(*words):
    module = "finetune" if words[0] == "finetune" else "train"
    with patch(f"cyxnode.cli.submit.{module}.submit_training", return_value=0) as submit:
        process = in_process(Path("home").absolute(), *words, "--dry-run")
    assert process.returncode == 0, process.stderr
    return order_of(*submit.call_args.args[2:4])


def order_of_call(name, *arguments, **keywords):
    """Call `cyxnode.train` or `cyxnode.finetune` without a network, and return what it would order."""
    function = getattr(cyxnode, name)
    with (
        patch(f"cyxnode.client.training.{name}.check_reachable"),
        patch("cyxnode.client.training.train.run_training", side_effect=InterruptedError) as run,
        pytest.raises(InterruptedError),
    ):
        function(*arguments, client=cyxnode.Client(home=Path("home")), **keywords)
    training, terms = run.call_args.args[:2]
    return order_of(training.prepared, terms)


@cache
def order_of_file(settings_json):
    return order_of_command("submit", "train", "job.py", *as_flags(json.loads(settings_json)))


@pytest.mark.parametrize(
    "name",
    sorted(
        TrainSpec.settings().keys()
        - OUTPUTS
        - CHOSEN_BY_DATA.keys()
        - {"job", "loss", "skip_invalid", "target_markers"}
    ),
)
def test_a_flag_changes_the_order_of_a_job_file_as_its_keyword_does(name):
    settings = context_of(name) | {name: "more.csv" if name == "data" else EXAMPLES[name]}
    order = order_of_file(json.dumps(settings))
    assert order != order_of_file(json.dumps(context_of(name)))
    torch.manual_seed(0)
    assert order_of_call("train", torch.nn.Linear(2, 2), **FILE_SETTINGS | settings) == order


def test_skip_invalid_lets_a_table_with_a_missing_target_be_ordered():
    Path("gap.csv").write_text(Path("rows.csv").read_text() + "5,1,\n")
    settings = {"data": "gap.csv", "auto_preprocess": True}
    order = order_of_file(json.dumps(settings | {"skip_invalid": True}))
    torch.manual_seed(0)
    assert order_of_call("train", torch.nn.Linear(2, 2), **FILE_SETTINGS | settings, skip_invalid=True) == order
    with pytest.raises(LocalError, match="is empty in 1 of 25 rows: line 26"):
        order_of_call("train", torch.nn.Linear(2, 2), **FILE_SETTINGS | settings)


def test_target_markers_lets_a_rare_marker_be_ordered_as_a_class():
    Path("marked.csv").write_text("a,b,y\n" + "5,0,yes\n6,1,yes\n" * 12 + "5,1,NA\n")
    settings = {"data": "marked.csv", "auto_preprocess": True}
    order = order_of_file(json.dumps(settings | {"target_markers": "class"}))
    torch.manual_seed(0)
    assert order_of_call("train", torch.nn.Linear(2, 2), **FILE_SETTINGS | settings, target_markers="class") == order
    with pytest.raises(LocalError, match="either 'NA' is a class"):
        order_of_call("train", torch.nn.Linear(2, 2), **FILE_SETTINGS | settings)


def test_the_loss_changes_the_order():
    Path("values.py").write_text(MODEL + "data = torch.rand(40, 2), torch.rand(40, 2)\nloss = 'mse'")
    assert order_of_command("submit", "train", "values.py") != order_of_command(
        "submit", "train", "values.py", "--loss=mae"
    )


@pytest.mark.parametrize("name", CHOSEN_BY_DATA)
def test_a_data_setting_changes_the_batches(name):
    source, value = CHOSEN_BY_DATA[name]
    Path("data_job.py").write_text(f"{MODEL}batch_size = 2\nvalidation = 0\n{source}")

    def shapes(**settings):
        data = training_data(read_job(Path("data_job.py"), TrainSpec(**settings).keywords())[0])
        return [column.shape for column in data.train.values()], data.plan and list(data.plan.shapes)

    assert shapes(**{name: value}) != shapes()


@pytest.mark.parametrize(
    "source",
    [
        "lr = 0.01\noptimizer = 'sgd'\nmomentum = 0.5\nmax_steps = 3",
        "optimizer = torch.optim.SGD(model.parameters(), 0.1)",
        "lr_scheduler_type = 'polynomial'\nwarmup_steps = 1\nadam_beta2 = 0.9",
        "import cyxnode\nrecipe = cyxnode.Recipe(epochs=2, seed=5, clip=0.5)",
    ],
)
def test_the_resolved_spec_of_a_job_file_gives_the_same_order(source):
    Path("resolved.py").write_text(f"{MODEL}data = 'rows.csv'\ntarget = 'y'\nbatch_size = 4\n{source}")
    prepared, terms, resolved = capture_file(TrainSpec(job="resolved.py", seed=9))
    assert (prepared.order.seed, resolved.batch_size) == (9, 4)
    Path("resolved.toml").write_text(to_toml(resolved))
    assert order_of_command("submit", "train", "--config=resolved.toml") == order_of(prepared, terms)


@pytest.mark.parametrize(
    ("source", "count"), [(f"node = {NODES}\nprint(node)", 2), ("node = model", 0), ("node = ['a']\nprint(node)", 0)]
)
def test_a_job_file_may_have_its_own_variable_named_node(source, count):
    Path("node_job.py").write_text(f"{MODEL}data = 'digits'\n{source}")
    assert len(read_job(Path("node_job.py"))[1].sellers.only) == count


def test_an_unknown_argument_of_a_schedule_is_refused():
    with pytest.raises(LocalError, match=r"'powr' is not an argument of polynomial \(fix: rename it to power"):
        read_job(Path("job.py"), {"lr_scheduler_type": "polynomial", "lr_scheduler_kwargs": {"powr": 2}})


@cache
def finetuning_job(settings_json):
    """Describe what a fine-tuning passes to the capture, which is too slow to run once for each setting."""
    spec = FinetuneSpec.parse(FINETUNING | json.loads(settings_json))
    job, terms, config = lora_job(spec.model, spec.data, spec, {})
    recipe = {name: getattr(job.recipe, name) for name in RECIPE_NAMES}
    if job.recipe.scheduler is not None:
        recipe["scheduler"] = job.recipe.scheduler(torch.optim.SGD([torch.zeros(())]), 4).lr_lambdas[0](1)
    batches = [batch["input_ids"].shape for batch in job.data.train.first_of_each_shape()]
    weights = [(name, weight.shape, type(weight), weight.stride()) for name, weight in job.model.named_parameters()]
    adapter = [config.get(key) for key in ("lora_alpha", "lora_dropout", "base_quantization")]
    return (
        recipe,
        terms,
        batches,
        job.data.preview,
        job.data.notes,
        weights,
        adapter,
        job.metrics,
        job.trim_padding,
        getattr(job.loss, "beta", None),
    )


@pytest.fixture
def _hub(monkeypatch):
    with serving(Path("hub").absolute()) as server:
        use_hub(server, monkeypatch)
        yield


@pytest.mark.parametrize("name", sorted(FinetuneSpec.settings().keys() - OUTPUTS - {"revision", "objective"}))
def test_a_setting_changes_the_fine_tuning(name, request):
    contexts = {
        "beta": {"data": "pairs.jsonl"},
        "columns": {"data": "pairs.jsonl"},
        "skip_invalid": {"data": "gaps.csv"},
        "upload_base": {"model": "me/tiny"},
    }
    context = contexts.get(name, context_of(name))
    if name == "upload_base":
        request.getfixturevalue("_hub")
    value = {"model": "other", "max_length": 10}.get(name, EXAMPLES[name])
    baseline = finetuning_job(json.dumps(context))
    assert finetuning_job(json.dumps(context | {name: value})) != baseline


def test_the_description_of_a_fine_tuning_is_repeatable():
    assert finetuning_job('{"seed": 0}') == finetuning_job("{}")


@pytest.mark.usefixtures("_hub")
@pytest.mark.parametrize(("name", "message"), [("revision", "v2"), ("objective", "DPO")])
def test_a_fine_tuning_insists_on_its_revision_and_objective(name, message):
    with pytest.raises(LocalError, match=message):
        finetuning_job(json.dumps({"model": "me/tiny"} | examples(name)))


def order_of_finetuning(finetuning):
    return order_of(finetuning.prepared, finetuning.training().request.terms)


def test_a_fine_tuning_has_the_same_order_from_every_entry_point():
    names = (
        "rank alpha target_modules chat_template learning_rate schedule warmup betas clip seed max_steps node budget"
    )
    settings = FINETUNING | {"validation": 0} | examples(*names.split())
    order = order_of_call("finetune", **settings)
    assert (order[0].seed, order[0].steps, order[0].clip_micro, len(order[1].sellers.only)) == (7654321, 5, 500_000, 2)
    assert order_of_command("finetune", *as_flags(settings, ("model", "data"))) == order
    assert order_of_command("finetune", *as_config(settings)) == order
    spec = spec_of_request({"training_file": settings.pop("data"), **settings})
    assert order_of_finetuning(Finetuning(spec)) == order


@pytest.mark.usefixtures("_hub")
@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        (
            {"model": "me/tiny", "data": "chats.jsonl", "target_modules": "q_proj"},
            {"revision": COMMIT, "alpha": 16, "learning_rate": 2e-4, "epochs": 3},
        ),
        (
            {"model": "start", "data": "pairs.jsonl"},
            {"rank": 3, "objective": "dpo", "beta": 0.1, "learning_rate": 1e-5},
        ),
    ],
)
def test_the_resolved_spec_of_a_fine_tuning_gives_the_same_order(settings, expected):
    finetuning = Finetuning(FinetuneSpec(**settings))
    assert {name: getattr(finetuning.resolved, name) for name in expected} == expected
    repetition = Finetuning(FinetuneSpec.parse(tomllib.loads(to_toml(finetuning.resolved))))
    assert order_of_finetuning(repetition) == order_of_finetuning(finetuning)
    assert repetition.resolved == finetuning.resolved


def test_outputs_reach_the_submission():
    flags = ["--output=results", "--tensorboard=logs", "--pin", "--dry-run"]
    with patch("cyxnode.cli.submit.train.submit_training", return_value=0) as submit:
        in_process(Path("home").absolute(), "submit", "train", "job.py", *flags)
    options = submit.call_args.args[0]
    assert (options.output, options.tensorboard, options.pin) == (Path("results"), "logs", True)
    with (
        patch("cyxnode.client.training.train.check_reachable"),
        patch("cyxnode.client.training.train.run_training") as run,
    ):
        cyxnode.train(
            torch.nn.Linear(2, 2), **FILE_SETTINGS, output="results", client=cyxnode.Client(home=Path("home"))
        )
    assert Path(run.return_value.save.call_args.args[0]).samefile("results")
