"""Optimizers, schedulers, losses and accumulation train to the weights of the user's own loop over the same batches."""

import copy
import pickle
from functools import cache, partial

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from safetensors.torch import load
from torch import nn, optim
from torch.nn import functional
from torch.optim import lr_scheduler

import mock_cuda
from cyxnode.client.requester.result import Result
from cyxnode.client.training.run import Run
from cyxnode.executor.judging.juror import Verdict, judge_claim
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.module import load_weights
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.training.data_jobs import job_from_settings
from support.training.judged_orders import claim_of, drive, shown_by, train
from support.training.training_orders import CPU, finished

SOURCE = torch.Generator().manual_seed(1)
X = torch.randn(24, 4, generator=SOURCE)
Y = torch.arange(24) % 3
TOKENS, TAGS = torch.randint(0, 5, (2, 24, 6), generator=SOURCE)
PER_EPOCH = 4
EPOCHS = 3
STEPS = PER_EPOCH * EPOCHS


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 3))


def ordered(model, data=(X, Y), **names):
    prepared = prepare(job_from_settings({"model": model, "data": data, "validation": 0, "batch_size": 6, **names}))
    return check_order(prepared.order, prepared.blobs)


def trained(checked):
    outcome = finished(checked)[2]
    assert not outcome.reason
    return load(bytes(outcome.weights))


def loop(checked, model, optimizer, scheduler=None, every=1, loss=functional.cross_entropy, clip=None):
    """Trains `model` itself. The batches of one step are joined."""
    batches = Computation(checked, CPU).batches
    count = checked.order.accumulation
    for step in range(checked.order.steps):
        parts = [batches.get(step * count + part) for part in range(count)]
        x, y = (torch.cat([part[name] for part in parts]) for name in "xy")
        model.zero_grad()
        optimizer.zero_grad()
        loss(model(x), y).backward()
        if clip:
            nn.utils.clip_grad_norm_(model.parameters(), clip)
        optimizer.step()
        if scheduler is not None and (step + 1) % every == 0:
            scheduler.step()


def assert_same(weights, model):
    assert weights
    for name, value in weights.items():
        torch.testing.assert_close(value, model.state_dict()[name], rtol=1e-4, atol=2e-6)


@cache
def captured_once():
    model = network()
    return model, prepare(job_from_settings({"model": model, "data": (X, Y), "validation": 0, "batch_size": 6}))


def numbers(*values):
    return st.sampled_from(values)


COMMON = {"lr": numbers(0.0, 1.2345678e-4, 0.01, 0.05), "weight_decay": numbers(0.0, 1e-7, 0.1)}
ADAM = COMMON | {"betas": st.tuples(numbers(0.0, 0.5, 0.9), numbers(0.9, 0.999)), "eps": numbers(1e-12, 1e-6, 0.1)}
MOMENTA = [{}, {"dampening": 0.3}, {"momentum": 0.9}, {"momentum": 0.8, "dampening": 0.3}]
MOMENTA += [{"momentum": 0.9, "nesterov": True}]
SCHEDULERS = [
    lambda optimizer, count: None,
    lambda optimizer, count: lr_scheduler.LambdaLR(optimizer, lambda step: step / (1 + step**2)),
    lambda optimizer, count: lr_scheduler.StepLR(optimizer, 2, 0.5),
    lambda optimizer, count: lr_scheduler.ExponentialLR(optimizer, 1e-6),
    lambda optimizer, count: lr_scheduler.CosineAnnealingLR(optimizer, count, 1e-4),
    lambda optimizer, count: lr_scheduler.CosineAnnealingWarmRestarts(optimizer, 2),
    lambda optimizer, count: lr_scheduler.CyclicLR(optimizer, 0.001, 0.05, 2),
    lambda optimizer, count: lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=count, pct_start=0.5),
    lambda optimizer, count: lr_scheduler.SequentialLR(
        optimizer,
        [lr_scheduler.LinearLR(optimizer, 0.1, total_iters=2), lr_scheduler.ExponentialLR(optimizer, 0.7)],
        [2],
    ),
]


@st.composite
def optimizers(draw):
    kind = draw(st.sampled_from([optim.AdamW, optim.Adam, optim.SGD]))
    groups = [draw(st.fixed_dictionaries(COMMON if kind is optim.SGD else ADAM)) for _ in range(3)]
    if kind is optim.SGD:
        groups = [group | draw(st.sampled_from(MOMENTA)) for group in groups]
    places = draw(st.lists(st.integers(0, 2), min_size=4, max_size=4))
    groups[places[0]]["lr"] = 0.02

    def make(model):
        members = [
            [one for one, place in zip(model.parameters(), places, strict=True) if place == at] for at in range(3)
        ]
        return kind([group | {"params": own} for group, own in zip(groups, members, strict=True)])

    return make


@settings(max_examples=60, derandomize=True)
@given(optimizers(), st.sampled_from(SCHEDULERS), numbers("step", "epoch"), numbers(None, 9, 11), numbers(None, 0.1))
@pytest.mark.long
def test_any_optimizer_with_any_scheduler(make, schedule, interval, max_steps, clip):
    sent, prepared = captured_once()
    count, every = (max_steps or STEPS, 1) if interval == "step" else (EPOCHS, PER_EPOCH)
    scheduler = schedule(optimizer := make(sent), count)
    timing = {} if scheduler is None else {"scheduler": scheduler, "scheduler_interval": interval}
    before = repr(optimizer), scheduler and pickle.dumps(scheduler.state_dict())
    recipe = Recipe(optimizer=optimizer, epochs=EPOCHS, max_steps=max_steps, clip=clip, **timing)
    checked = check_order(*order_of(prepared.captured, prepared.train, None, recipe))
    assert (repr(optimizer), scheduler and pickle.dumps(scheduler.state_dict())) == before
    assert checked.order.steps == (max_steps or STEPS)
    model = network()
    own = make(model)
    loop(checked, model, own, schedule(own, count), every, clip=clip)
    assert_same(trained(checked), model)


@pytest.mark.slow
@pytest.mark.parametrize("interval", ["step", "epoch"])
def test_a_loader_with_a_short_last_batch(interval):
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(X, Y), batch_size=7)
    model = network()
    scheduler = lr_scheduler.StepLR(optimizer := optim.AdamW(model.parameters(), 0.05), 1, 0.8)
    names = {"scheduler": scheduler, "scheduler_interval": interval, "max_steps": 10}
    prepared = prepare(job_from_settings({"model": model, "data": loader, "validation": 0, **names}))
    weights = trained(check_order(prepared.order, prepared.blobs))
    for step, (x, y) in enumerate([*loader, *loader, *loader][:10], 1):
        optimizer.zero_grad()
        functional.cross_entropy(model(x), y).backward()
        optimizer.step()
        if interval == "step" or step % len(loader) == 0:
            scheduler.step()
    assert_same(weights, model)


def test_parameters_outside_of_the_optimizer_stay():
    model = network()
    optimizer = optim.AdamW(model[2].parameters(), lr=0.05)
    checked = ordered(model, optimizer=optimizer, max_steps=10)
    weights = trained(checked)
    assert weights.keys() == {"2.weight", "2.bias"}
    assert all(one.requires_grad and one.grad is None for one in model.parameters())
    assert (checked.order.epochs, checked.order.steps) == (3, 10)
    loop(checked, model, optimizer)
    assert_same(weights, model)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "make"),
    [
        ({"eps": 0.1, "weight_decay": 0.0}, partial(optim.AdamW, eps=0.1, weight_decay=0.0)),
        ({"optimizer": "SGD", "momentum": 0.9, "nesterov": True}, partial(optim.SGD, momentum=0.9, nesterov=True)),
        ({"optimizer": "sgd", "momentum": 0.9, "dampening": 0.5}, partial(optim.SGD, momentum=0.9, dampening=0.5)),
    ],
)
def test_an_optimizer_by_name_with_a_function_for_its_scheduler(names, make):
    model = network()
    checked = ordered(model, epochs=EPOCHS, lr=0.05, scheduler=SCHEDULERS[4], **names)
    optimizer = make(model.parameters(), lr=0.05)
    loop(checked, model, optimizer, SCHEDULERS[4](optimizer, STEPS))
    assert_same(trained(checked), model)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["linear", "cosine", "constant_with_warmup", "polynomial", "inverse_sqrt"])
@pytest.mark.parametrize("warmup", [{"warmup_steps": 3}, {"warmup_ratio": 0.2}])
def test_the_schedules_of_trainer(kind, warmup):
    get_scheduler = pytest.importorskip("transformers").get_scheduler
    sent, prepared = captured_once()
    names = {"num_train_epochs": 3.0, "adam_beta2": 0.95, "adam_epsilon": 1e-6, "max_grad_norm": 0.2, "lr": 0.05}
    recipe = job_from_settings({"model": sent, "data": None, "lr_scheduler_type": kind, **names, **warmup}).recipe
    checked = check_order(*order_of(prepared.captured, prepared.train, None, recipe))
    model = network()
    optimizer = optim.AdamW(model.parameters(), 0.05, (0.9, 0.95), 1e-6, weight_decay=0)
    loop(checked, model, optimizer, get_scheduler(kind, optimizer, 3, STEPS), clip=0.2)
    assert_same(trained(checked), model)


def test_a_scheduler_of_transformers_steps_with_the_optimizer():
    model = network()
    optimizer = optim.AdamW(model.parameters(), 0.05)
    scheduler = pytest.importorskip("transformers").get_scheduler("cosine", optimizer, 3, STEPS)
    with pytest.raises(LocalError, match="is made for 12 steps, but the job has 8"):
        ordered(model, scheduler=scheduler, epochs=2)
    checked = ordered(model, scheduler=scheduler, epochs=EPOCHS)
    loop(checked, model, optimizer, scheduler)
    assert_same(trained(checked), model)


def test_a_resumed_training_keeps_its_schedule():
    _, prepared = captured_once()
    recipe = Recipe(optimizer="sgd", momentum=0.9, dampening=0.5, max_steps=11, scheduler=SCHEDULERS[7])
    order, blobs = order_of(prepared.captured, prepared.train, None, recipe)
    compute = Computation(whole := check_order(order, blobs), CPU)
    state = compute.first
    for step in range(5):
        state = compute.update(state, compute.gradient(state, step), step)
    saved = compute.layout.save(state)
    rest = check_order(replace(order, first_step=5, first_state=cid_of(saved)), {**blobs, cid_of(saved): saved})
    assert finished(rest)[2].weights == finished(whole)[2].weights


class Focal(nn.Module):
    def forward(self, output, target):
        each = functional.cross_entropy(output, target, reduction="none")
        return ((1 - torch.exp(-each)) ** 2 * each).mean()


class Smoothed(nn.CrossEntropyLoss):
    def __init__(self):
        super().__init__(torch.tensor([1.0, 3.0, 0.5]), label_smoothing=0.1)


class Quantiles(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("levels", torch.tensor([0.1, 0.5, 0.9]))

    def forward(self, output, target):
        error = target[:, None] - output
        return torch.maximum(self.levels * error, (self.levels - 1) * error).mean()


class Squared(nn.Module):
    def forward(self, output, target):
        return functional.mse_loss(output, target)


class Scaled(nn.Module):
    def __init__(self):
        super().__init__()
        self.scale = nn.Parameter(torch.tensor(1.5))

    def forward(self, output, target):
        return functional.cross_entropy(self.scale * output, target)


class OfABatch(nn.Module):
    def forward(self, model, batch):
        return functional.cross_entropy(model(batch[0]), batch[1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "y"),
    [
        (Focal(), Y),
        (Smoothed(), Y),
        (nn.CrossEntropyLoss(reduction="sum"), Y),
        (OfABatch(), Y),
        (Quantiles(), X[:, 0]),
        (Squared(), functional.one_hot(Y)),
        (nn.BCEWithLogitsLoss(pos_weight=torch.tensor([1.0, 2.0, 3.0])), functional.one_hot(Y)),
    ],
    ids=lambda one: type(one).__name__,
)
def test_a_loss_that_is_a_module(loss, y):
    model = network()
    checked = ordered(model, (X, y), loss=loss, optimizer="sgd", lr=0.1)
    own = functional.cross_entropy if isinstance(loss, OfABatch) else loss
    loop(checked, model, optim.SGD(model.parameters(), 0.1), loss=own)
    assert_same(trained(checked), model)


@pytest.mark.slow
@pytest.mark.parametrize("affine", [False, True])
def test_the_buffers_of_a_module_that_the_loss_uses_are_loaded_and_saved(tmp_path, affine):
    from safetensors.torch import load_file

    model = network()
    norm = nn.Sequential(nn.BatchNorm1d(3, affine=affine))

    def loss(output, y):
        return functional.cross_entropy(norm(output), y)

    optimizer = optim.SGD([*model.parameters(), *norm.parameters()], 0.1)
    settings = {"model": model, "data": (X, Y), "batch_size": 6, "loss": loss, "optimizer": optimizer}
    prepared = prepare(job_from_settings(settings))
    checked = check_order(prepared.order, prepared.blobs)
    result = Result("job", Outcome.COMPLETED, "", 0, bytes(finished(checked)[2].weights), (), None)
    loop(checked, model, optimizer, loss=loss)
    expected = copy.deepcopy(norm.state_dict())
    norm[0].reset_parameters()
    run = Run(model, result, [], parameters=prepared.captured.parameters, loss_modules=prepared.captured.loss_modules)
    torch.testing.assert_close(run.load_into(norm).state_dict(), expected)
    run.load_into(model)  # Nothing is left to warn of.
    assert len(load_file(run.save(tmp_path) / "loss.safetensors")) == len(expected)


def test_the_parameters_of_a_loss_are_trained_if_the_optimizer_has_them(tmp_path):
    model = network()
    loss = Scaled()
    with pytest.raises(LocalError, match=r"loss\.scale: would not be trained"):
        ordered(model, loss=loss)
    optimizer = optim.Adam([{"params": model.parameters()}, {"params": loss.parameters(), "lr": 0.1}])
    prepared = prepare(
        job_from_settings({"model": model, "data": (X, Y), "batch_size": 6, "loss": loss, "optimizer": optimizer})
    )
    weights = bytes(finished(checked := check_order(prepared.order, prepared.blobs))[2].weights)
    loop(checked, model, optimizer, loss=loss)
    expected = copy.deepcopy((model.state_dict(), loss.state_dict()))
    nn.init.zeros_(loss.scale), nn.init.zeros_(model[0].bias)
    run = Run(
        model, Result("job", Outcome.COMPLETED, "", 0, weights, (), None), [], parameters=prepared.captured.parameters
    )
    with pytest.warns(UserWarning, match="the result also has .*scale, which this module lacks"):
        run.load_into(model)
    found = model.state_dict(), run.load_into(loss).state_dict()
    torch.testing.assert_close(found, expected)
    (tmp_path / "weights").write_bytes(weights)
    load_weights(network(), tmp_path / "weights")


class Tagger(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.table = nn.Embedding(5, 5)

    def forward(self, x):
        return self.table(x).movedim(-1, 1)


def padded(ignored):
    """Return examples that have from zero to six labels."""
    return TAGS.masked_fill(torch.arange(6) >= (torch.arange(24) % 7)[:, None], ignored)


def own_mean(model, batch):
    x, y = batch
    mask = y != -100
    each = functional.cross_entropy(model(x), y, reduction="none")
    return {"loss": each.sum() / mask.sum().clamp(min=1), "num_items_in_batch": mask.sum()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "ignored"),
    [
        (None, -100),
        (own_mean, -100),
        (nn.CrossEntropyLoss(ignore_index=0), 0),
        (nn.CrossEntropyLoss(torch.tensor([1.0, 5.0, 2.0, 0.1, 1.0]), ignore_index=255, label_smoothing=0.1), 255),
        (partial(functional.cross_entropy, ignore_index=-1), -1),
        (lambda output, target: functional.nll_loss(output.log_softmax(1), target, ignore_index=7), 7),
    ],
    ids=["default", "own", "zero", "weights", "partial", "lambda"],
)
def test_accumulated_batches_are_one_batch_whatever_is_ignored(loss, ignored):
    model = Tagger()
    checked = ordered(
        model, (TOKENS, padded(ignored)), loss=loss, batch_size=1, accumulation=4, optimizer="sgd", lr=1.0
    )
    own = functional.cross_entropy if loss in (None, own_mean) else loss
    loop(checked, model, optim.SGD(model.parameters(), 1.0), loss=own)
    assert_same(trained(checked), model)
    assert Computation(checked, CPU).metrics == (("loss",) if loss is own_mean else ("loss", "accuracy"))


def test_a_batch_without_labels_does_not_end_the_training():
    model = Tagger()
    checked = ordered(model, (TOKENS, padded(-100)), batch_size=1, lr=0.1)
    loop(checked, model, optim.AdamW(model.parameters(), 0.1, weight_decay=0))
    assert_same(trained(checked), model)


@pytest.mark.slow
@pytest.mark.parametrize("names", [{}, {"precision": "bf16"}, {"batch_size": 2, "gpus": 2}], ids=str)
def test_a_step_without_labels_is_not_dead_for_worker_or_juror(names):
    labels = TAGS.masked_fill(torch.arange(24)[:, None] % 3 == 1, -100)
    worker = Computation(ordered(Tagger(), (TOKENS, labels), **{"batch_size": 1, "epochs": 3, **names}), CPU)
    empty = [step + 1 for step in range(worker.order.steps) if worker.has_no_items(worker.first, step)]
    trainer, outcome = train(worker)
    assert empty and outcome.reference_entries and not outcome.reason
    work = judge_claim(Computation(worker.checked, CPU), claim_of(worker, outcome), empty, seed=1)
    assert drive(work, shown_by(trainer)).verdict is Verdict.RIGHT


@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_validation_is_a_mean_over_tokens():
    model = Tagger()
    y = padded(-100)
    loss = nn.CrossEntropyLoss(torch.tensor([1.0, 9.0, 2.0, 0.1, 1.0]))
    checked = ordered(model, (TOKENS, y), validation=(TOKENS, y), loss=loss, batch_size=2)
    outcome = finished(checked)[2]
    model.load_state_dict(load(bytes(outcome.weights)))
    output = model(TOKENS).detach()
    expected = float(loss(output, y)), float((output.argmax(1) == y)[y != -100].float().mean())
    assert checked.program.evaluation.rows == 2
    assert [value / 1e6 for value in outcome.metrics_micro] == pytest.approx(expected, abs=1e-5)


@pytest.mark.slow
def test_a_language_model_with_its_own_loss_is_weighted_by_the_tokens_that_it_predicts():
    transformers = pytest.importorskip("transformers")
    torch.manual_seed(0)
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    model = transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=5, use_cache=False, **sizes))
    data = {"input_ids": TOKENS[:4], "labels": padded(-100)[1:5]}
    weights = trained(ordered(model, data, batch_size=1, accumulation=4, optimizer="sgd", lr=0.1))
    model(**data).loss.backward()
    optim.SGD(model.parameters(), 0.1).step()
    assert_same(weights, model)


@pytest.mark.slow
@pytest.mark.parametrize("precision", ["float32", "bf16"])
def test_jurors_check_the_weights_of_accumulated_batches(precision):
    checked = ordered(Tagger(), (TOKENS, padded(-100)), batch_size=2, accumulation=3, precision=precision)
    unweighted = Computation(checked, CPU)
    unweighted.item_outputs = ()
    for worker, expected in (Computation(checked, CPU), Verdict.RIGHT), (unweighted, Verdict.FALSE):
        trainer, outcome = train(worker)
        work = judge_claim(Computation(checked, CPU), claim_of(worker, outcome), (1, 2, 3, 4), seed=1)
        assert drive(work, shown_by(trainer)).verdict is expected


def stepped(model):
    optimizer = optim.AdamW(model.parameters())
    model(X).sum().backward()
    optimizer.step()
    return {"optimizer": optimizer}


def with_scheduler(make, **names):
    return lambda model: {"scheduler": make(optim.SGD(model.parameters(), 0.1)), **names}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "message"),
    [
        (lambda model: {"optimizer": optim.Adam(model.parameters(), amsgrad=True)}, "amsgrad"),
        (lambda model: {"optimizer": optim.SGD(model.parameters(), maximize=True)}, "maximize.*negate"),
        (lambda model: {"optimizer": optim.RMSprop(model.parameters())}, "RMSprop is not supported"),
        (lambda model: {"optimizer": type("Own", (optim.SGD,), {})(model.parameters())}, "Own is not supported"),
        (lambda model: {"optimizer": optim.AdamW}, r"AdamW\(model.parameters"),
        (lambda model: {"optimizer": optim.AdamW(copy.deepcopy(model).parameters())}, "not a parameter of the model"),
        (lambda model: {"optimizer": optim.AdamW(model.parameters(), eps=0)}, "eps of group 0 is 0"),
        (lambda model: {"optimizer": optim.SGD(model.parameters(), 0.0)}, "0 at every step"),
        (lambda model: {"optimizer": optim.SGD(model.parameters(), 0.1), "learning_rate": 1e-3}, "optimizer has 0.1"),
        (lambda model: {"optimizer": lr_scheduler.StepLR(optim.SGD(model.parameters()), 1).optimizer}, "not given"),
        (stepped, r"state.clear\(\)"),
        (with_scheduler(lr_scheduler.ReduceLROnPlateau), "ReduceLROnPlateau depends on the loss"),
        (with_scheduler(partial(lr_scheduler.StepLR, step_size=1)), "scheduler_interval: is not given"),
        (with_scheduler(partial(lr_scheduler.OneCycleLR, max_lr=1, total_steps=5), epochs=3), "make it for 12 steps"),
        (with_scheduler(partial(lr_scheduler.CyclicLR, base_lr=1, max_lr=2), warmup=1), "warmup: conflicts"),
        (with_scheduler(partial(lr_scheduler.CyclicLR, base_lr=1, max_lr=2), optimizer="adam"), "another optimizer"),
        (lambda model: {"scheduler": lambda one, _: lr_scheduler.LambdaLR(one, lambda step: 2 - step)}, "at step 3"),
        (lambda model: {"scheduler": lr_scheduler.StepLR}, "is a class"),
        (lambda model: {"scheduler": "cosine"}, "schedule="),
        (lambda model: {"lr_scheduler_type": "reduce_lr_on_plateau"}, "ReduceLROnPlateau"),
        (lambda model: {"epochs": 1, "max_steps": 5}, "max_steps: is 5, and epochs=1 ends after 4"),
        (lambda model: {"loss": nn.CrossEntropyLoss(reduction="none")}, 'fix: reduction="mean"'),
        (lambda model: {"loss": [nn.MSELoss()]}, "loss: list is unknown"),
        (lambda model: {"betas": 0.9}, "betas: 0.9 is not allowed"),
        (lambda model: {"betas": (0.9,)}, "betas: .* two numbers"),
        (lambda model: {"betas": (0.9, "x")}, "betas: 'x' is not allowed"),
        (lambda model: {"learning_rate": float("nan")}, "learning_rate: nan"),
        (lambda model: {"clip": True}, "clip: True"),
        (lambda model: {"optimizer": "sgd", "nesterov": True}, "needs momentum"),
    ],
)
def test_what_cannot_be_honoured_is_refused_by_name(names, message):
    model = network()
    with pytest.raises(LocalError, match=message):
        ordered(model, **names(model))
    assert all(one.requires_grad for one in model.parameters())


def test_the_advice_on_an_optimizer_with_state_works():
    model = network()
    names = stepped(model)
    names["optimizer"].state.clear()
    assert ordered(model, **names).order.steps == PER_EPOCH


def test_a_setting_of_the_other_optimizer_is_refused():
    with pytest.raises(LocalError, match="momentum: has no effect with optimizer='adamw'"):
        ordered(network(), momentum=0.9)


def test_only_what_an_order_cannot_hold_needs_a_table():
    _, prepared = captured_once()

    def table(**names):
        return check_order(*order_of(prepared.captured, prepared.train, None, Recipe(**names))).optimizer_table

    assert table(learning_rate=3e-4, weight_decay=0.01, schedule="cosine", warmup=2) is None
    assert table(weight_decay=1e-7).settings["weight_decay"] == 1e-7
    assert table(optimizer=optim.AdamW([{"params": [one]} for one in prepared.model.parameters()])).groups == 1


@pytest.mark.gpu
def test_groups_and_weighted_batches_never_wait_for_the_device(device):
    model = Tagger()
    optimizer = optim.SGD(model.parameters(), 0.1, momentum=0.9, nesterov=True)
    names = {"optimizer": optimizer, "scheduler": SCHEDULERS[7], "batch_size": 2, "accumulation": 2}
    compute = Computation(ordered(model, (TOKENS, padded(-100)), **names), device)
    state = compute.new_first()
    mock_cuda.take_counts()
    for step in range(compute.order.steps):
        state = compute.update(state, compute.attempt(state, step).tensors, step, inplace=True)
    counts = mock_cuda.take_counts()
    assert counts.launches_of("FusedSgd") == compute.order.steps and not counts.syncs
