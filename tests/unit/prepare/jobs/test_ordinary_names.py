"""Common lines of PyTorch programs work in a job file."""

import pytest
import torch

from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.protocol.errors import LocalError

JOB = "import torch\nmodel = torch.nn.Linear(2, 1)\ndata = torch.randn(80, 2), torch.randn(80, 1)\n"
OBJECTS = """
def configure():
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    return {}

setup = configure()
"""


def job_of(tmp_path, lines):
    (tmp_path / "job.py").write_text(JOB + lines)
    return read_job(tmp_path / "job.py")


def test_a_device_that_the_file_uses_is_its_own(tmp_path):
    _, terms = job_of(tmp_path, 'device = "cuda" if torch.cuda.is_available() else "cpu"\nmodel.to(device)')
    assert not terms.device


@pytest.mark.parametrize(
    "container",
    ['{"optimizer": optimizer, "lr_scheduler": scheduler}', "optimizer, scheduler", "[optimizer], [scheduler]"],
)
def test_an_optimizer_and_a_scheduler_in_a_container_apply(tmp_path, container):
    job, _ = job_of(tmp_path, OBJECTS.format(container) + "print(setup)")
    assert isinstance(job.recipe.optimizer, torch.optim.SGD)
    assert isinstance(job.recipe.scheduler, torch.optim.lr_scheduler.StepLR)


@pytest.mark.parametrize(("lines", "is_noted"), [('region = "us"\nprint(region)', True), ('region = "us"', False)])
def test_a_limit_that_the_file_also_uses_is_named_with_the_way_out(tmp_path, capsys, lines, is_noted):
    assert job_of(tmp_path, lines)[1].region == "us"
    assert ("region = 'us' limits the job; rename it to _region" in capsys.readouterr().err) == is_noted


@pytest.mark.parametrize(
    "line",
    [
        'print(f"momentum={MOMENTUM:.2f} clip={CLIP}")',
        'print("momentum", MOMENTUM, "clip", CLIP)',
        'print("%s %s" % (MOMENTUM, CLIP))',
        'print("{} {}".format(MOMENTUM, CLIP))',
        'import logging\nlogging.info("%s %s", MOMENTUM, CLIP)',
    ],
)
def test_a_setting_that_the_file_only_prints_applies(tmp_path, line):
    job, _ = job_of(tmp_path, f'optimizer = "sgd"\nMOMENTUM = 0.9\nCLIP = 0.5\n{line}')
    assert (job.recipe.momentum, job.recipe.clip) == (0.9, 0.5)


def test_an_ambiguous_name_that_the_file_uses_stays_its_own(tmp_path):
    lines = 'optimizer = "sgd"\nMOMENTUM = 0.9\nprint(MOMENTUM, torch.nn.BatchNorm1d(2, momentum=MOMENTUM))'
    assert job_of(tmp_path, lines)[0].recipe.momentum == 0


ARGUMENTS = "import argparse\nparser = argparse.ArgumentParser()\nparser.add_argument('--batch-size', default=4)\n"
DATACLASS = "from dataclasses import dataclass\n@dataclass\nclass _Config:\n    num_epochs: int = 5\n"


@pytest.mark.parametrize(
    ("lines", "fix"),
    [
        ("class CFG:\n    epochs = 5", "epochs = CFG.epochs"),
        ("class CFG:\n    LR = 0.5", "lr = CFG.LR"),
        ("class cfg:\n    epoch = 20", "epochs = cfg.epoch"),
        ("class CFG:\n    node = 'anna'", "node = CFG.node"),
        ("class CFG:\n    BUDGET = '2 CYX'", "budget = CFG.BUDGET"),
        ("class CFG:\n    min_jurors = 1", "min_jurors = CFG.min_jurors"),
        ("class CFG:\n    class train:\n        lr = 0.5", "lr = CFG.train.lr"),
        ('config = {"training": {"max_cost": 0.5}}\nprint(config)', 'max_cost = config["training"]["max_cost"]'),
        ("class CFG:\n    weight_decay = 0.1", "weight_decay = CFG.weight_decay"),
        ("class CFG:\n    max_grad_norm = 1.0", "max_grad_norm = CFG.max_grad_norm"),
        ("class CFG:\n    warmup_ratio = 0.1", "warmup_ratio = CFG.warmup_ratio"),
        (
            "class CFG:\n    gradient_accumulation_steps = 4",
            "gradient_accumulation_steps = CFG.gradient_accumulation_steps",
        ),
        ('config = {"max_cost": 0.5}\nprint(config)', 'max_cost = config["max_cost"]'),
        ("config = dict(max_steps=5)\nprint(config)", 'max_steps = config["max_steps"]'),
        (f"{ARGUMENTS}args = parser.parse_args()\nprint(args)", "batch_size = args.batch_size"),
        (f"{DATACLASS}config = _Config()\nprint(config)", "num_epochs = config.num_epochs"),
    ],
)
def test_a_setting_inside_a_config_is_refused_until_it_reaches_the_job(tmp_path, lines, fix):
    with pytest.raises(LocalError, match="does not reach the job") as caught:
        job_of(tmp_path, lines)
    assert fix in caught.value.fix
    job_of(tmp_path, f"{lines}\n{fix}")


@pytest.mark.parametrize(
    "lines",
    [
        "class CFG:\n    lr = 0.5\nadam = torch.optim.Adam(model.parameters(), lr=CFG.lr)",
        "class CFG:\n    batch_size = 4\n"
        "data = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(*data), CFG.batch_size)",
        "class CFG:\n    weight_decay = 0.1\n"
        "def loss(module, batch):\n    return CFG.weight_decay * module.weight.norm()",
        "class CFG:\n    node = 3\n    wait = 5\n    no_jury = False\n    region = None",
        "class CFG:\n    second_is_worth = 1\nvalue_of_time = CFG.second_is_worth",
        """import json\nsaved = json.loads('{"epoch": 5, "a": {"region": "north"}}')\n"""
        "print(saved['epoch'], saved['a']['region'])",
        "graph = {}\ngraph['self'] = graph",
        "class CFG:\n    epochs = 5\nmax_steps = CFG.epochs * 3",
        "class CFG:\n    weight_decay = 0.1\n"
        "adam = torch.optim.AdamW(model.parameters(), 0.1, weight_decay=CFG.weight_decay)",
        "class CFG:\n    warmup_steps = 2\n"
        "scheduler = lambda optimizer: torch.optim.lr_scheduler.LinearLR(optimizer, total_iters=CFG.warmup_steps)",
        "class CFG:\n    gradient_accumulation_steps = 1\n    seed = 42\n    momentum = 0.1\n    clip = 0.2",
        'config = {"max_steps": -1, "epochs": None, 3: 4}\nprint(config)',
        """import json\nearlier = json.loads('{"epochs": 5}')\nprint(earlier)""",
    ],
)
def test_a_config_whose_settings_apply_or_say_nothing_is_accepted(tmp_path, lines):
    assert job_of(tmp_path, lines)[0].model.in_features == 2


@pytest.mark.parametrize(
    "lines",
    [
        "epoch = 3\nmax_steps = epoch * 10",
        "seeds = 3\nseed = seeds - 1",
        "models = 2\nensemble = [model] * models\nprint(ensemble)",
        "metric = float(model(data[0]).mean().detach())\nprint(metric)",
        "batch = data[0][:2]\nprint(batch)",
        "best = eps = 0.5\nprint(best, eps)",
    ],
)
def test_a_variable_that_the_file_uses_or_computes_may_resemble_a_setting(tmp_path, lines):
    recipe = job_of(tmp_path, lines)[0].recipe
    assert (recipe.epochs, recipe.best, recipe.eps) == (1, False, 1e-8)


@pytest.mark.parametrize(
    ("lines", "meant"),
    [
        ("BATCH = 8", "batch_size"),
        ("batch = 8\nprint(batch)", "batch_size"),
        ("EPOCH = 3\nprint(f'{EPOCH} epochs')", "epochs"),
        ("learning_rte = 0.1\nprint(learning_rte)", "learning_rate"),
        ("if model:\n    epoch = 3", "epochs"),
        ("EPOCH = 3\nwarmup = EPOCH * 2", "epochs"),
        ("STEPS = 100", "max_steps"),
        ("WD = 0.1", "weight_decay"),
    ],
)
def test_a_value_that_only_resembles_a_missing_setting_is_refused(tmp_path, lines, meant):
    with pytest.raises(LocalError, match=f"has no effect in a job file .fix: rename it to {meant},"):
        job_of(tmp_path, lines)


def test_a_printed_number_of_nodes_applies(tmp_path):
    terms = job_of(tmp_path, "NODES = 4\nROUNDS = 2\nprint(NODES, ROUNDS)")[1]
    assert (terms.nodes, terms.rounds) == (4, 2)


@pytest.mark.parametrize("lines", ["device = torch.device('cpu')", "batch = data[0][:2]", "epochs = 2\nsteps = 80"])
def test_a_leftover_of_a_training_loop_is_not_refused(tmp_path, lines):
    with pytest.warns(UserWarning, match="nothing reads"):
        job_of(tmp_path, lines)


def test_a_file_that_only_predicts_needs_no_epochs(tmp_path):
    (tmp_path / "job.py").write_text(JOB + "EPOCH = 3\n_path = f'checkpoint-{EPOCH}.pt'\nclass CFG:\n    lr = 0.5")
    assert read_job(tmp_path / "job.py", is_for_training=False)[0].model.in_features == 2


@pytest.mark.parametrize("name", ["val_loader", "valid_ds", "validation_set"])
def test_an_unread_validation_set_is_refused(tmp_path, name):
    with pytest.raises(LocalError, match="rename it to validation"):
        job_of(tmp_path, f"{name} = data")


@pytest.mark.parametrize(("lines", "trains"), [("import cyxnode\nrecipe = cyxnode.Recipe()", True), ("", False)])
def test_a_limit_in_a_config_is_refused_beside_a_recipe_and_for_a_prediction(tmp_path, lines, trains):
    (tmp_path / "job.py").write_text(f"{JOB}class CFG:\n    max_cost = 1\n{lines}")
    with pytest.raises(LocalError, match=r"CFG\.max_cost: does not reach the job"):
        read_job(tmp_path / "job.py", is_for_training=trains)


def test_a_file_that_only_predicts_needs_no_validation_set(tmp_path):
    (tmp_path / "job.py").write_text(JOB + "val_loader = data")
    with pytest.warns(UserWarning, match="nothing reads"):
        read_job(tmp_path / "job.py", is_for_training=False)
