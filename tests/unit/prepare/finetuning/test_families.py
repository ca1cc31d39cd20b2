"""Today's models, from hub shapes to the adapter, against transformers and PEFT themselves."""

import json

import pytest
import torch
from safetensors.torch import load

import cyxnode
from cyxnode.client.requester.adapter import AdapterPlan, export_adapter
from cyxnode.executor.limits import NODES_MAX, SHAPES_NODES_MAX
from cyxnode.executor.program.work import LAUNCHES_PER_NODE, step_launches
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.validation import evaluate
from cyxnode.prepare.jobs.hub_upload import with_weights_uploaded
from cyxnode.prepare.jobs.job import Job, load_named, prepare
from cyxnode.prepare.jobs.order import request_of
from cyxnode.prepare.jobs.recipe import Recipe
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.ports.compute import ComputeMode
from cyxnode.scheduler.buyer.quote import Quote
from support.hubs.hub_server import serving, use_hub
from support.training.expert_groups import groups_on_cpu
from support.training.training_orders import CPU, finished, result_of
from support.training.verified_steps import is_right, train_and_judge

peft = pytest.importorskip("peft")
transformers = pytest.importorskip("transformers")
from support.models.model_families import FAMILIES, save_family  # noqa: E402

LAYERS_MAX = 64  # of Qwen 3 32B
IN_BF16 = "llama", "qwen3-moe", "qwen3.5", "gemma3", "gemma4", "phi-longrope"  # the others add no kind of layer
CHATS = [
    {"prompt": "Count" + " on" * size, "completion": " ".join(map(str, range(size, 3 * size)))}
    for size in (2, 11, 4, 7)
]


@pytest.fixture
def hub(tmp_path, monkeypatch):
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        yield server


def ordered(hub, family, precision):
    """The job at the buyer and at a node, and the adapter's configuration. The buyer has read under 1 KB of weights."""
    from cyxnode.prepare.finetuning.lora import lora_job

    folder = save_family(family, hub.folder / "me/model")
    assert FAMILIES[family][2] in json.loads((folder / "model.safetensors.index.json").read_text())["weight_map"]
    training = {"precision": precision, "lr": 0.003, "validation": CHATS}
    job, _, config = lora_job("me/model", CHATS, FinetuneSpec(rank=2), training)
    prepared = prepare(job)
    files = {file.cid: (folder / file.path).read_bytes() for file in prepared.order.hub_files}
    headers = sum(16 + int.from_bytes(one.read_bytes()[:8], "little") for one in folder.glob("*.safetensors"))
    assert files and hub.sent_bytes - headers < 1_000
    checked = check_order(prepared.order, {**prepared.blobs, **files})
    return prepared, checked, config


def as_users_load_it(family, folder, dtype):
    return getattr(transformers, FAMILIES[family][0]).from_pretrained(folder, dtype=dtype)


def loss_of(model) -> float:
    """Return the loss over all labelled tokens, computing each conversation separately."""
    tokenizer = transformers.AutoTokenizer.from_pretrained("me/model")
    total = 0.0
    count = 0
    for chat in CHATS:
        columns = load_named([chat], tokenizer=tokenizer, length=128, pad_to_length=False)
        batch = {name: torch.tensor(columns[name]).long() for name in ("input_ids", "labels")}
        labelled = int((batch["labels"][:, 1:] != -100).sum())
        total = total + labelled * model(**batch).loss.item()
        count = count + labelled
    return total / count


def case(family, precision):
    """Families that add no kind of layer or name are soak tests. Two others run in bf16, whose tolerance is wider."""
    is_second = family in (IN_BF16[2:] if precision == "bf16" else ("qwen3", "gemma3-text", "mistral", "phi4"))
    marks = [pytest.mark.soak] * is_second
    if family.startswith("qwen3.5"):  # Its adapter has each tensor under the names of both model classes.
        marks.append(pytest.mark.filterwarnings("ignore:Found unexpected adapter keys"))
    return pytest.param(family, precision, marks=marks)


@pytest.mark.parametrize(
    ("family", "precision"), [*(case(one, "float32") for one in FAMILIES), *(case(one, "bf16") for one in IN_BF16)]
)
@pytest.mark.long
def test_a_family_is_fine_tuned_from_its_shapes(hub, tmp_path, family, precision):
    _, checked, config = ordered(hub, family, precision)
    compute = Computation(checked, CPU)
    base = as_users_load_it(family, hub.folder / "me/model", torch.bfloat16 if precision == "bf16" else torch.float32)
    weights = base.state_dict()
    frozen = checked.frozen.on(CPU)
    names = {name: name.partition("base_model.model.")[2].replace(".base_layer", "") for name in frozen}
    compared = [name for name in frozen if names[name] in weights]
    assert len(compared) >= 15
    for name in compared:
        found = frozen[name] if isinstance(frozen[name], torch.Tensor) else frozen[name].materialize()
        assert torch.equal(found, weights[names[name]]), name

    # no width or length adds operations, so this bounds the deepest real model, with six shapes of batches
    operations = (
        len(checked.program.training.graph.nodes) * LAYERS_MAX // base.config.get_text_config().num_hidden_layers
    )
    assert operations <= min(NODES_MAX, SHAPES_NODES_MAX // 5)

    state, finding = train_and_judge(compute)
    assert is_right(finding), finding
    before = loss_of(base)
    reported = result_of(evaluate(compute, state))[0] / 1e6
    adapter = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, compute.deliver(state))
    model = peft.PeftModel.from_pretrained(base, adapter)
    assert all(one.any() for name, one in model.named_parameters() if "lora_B" in name)
    assert loss_of(model) == pytest.approx(reported, abs=5e-3 if precision == "bf16" else 1e-5)
    assert reported < before - 0.01


@pytest.mark.long
def test_experts_that_have_to_be_uploaded_keep_their_numbers_and_their_size(hub, monkeypatch):
    hub.gated["me/model"] = "granted"
    monkeypatch.setenv("HF_TOKEN", "granted")
    prepared, checked, _ = ordered(hub, "qwen3-moe", "float32")
    job_request = with_weights_uploaded(request_of(prepared.order, prepared.blobs))
    assert len(job_request.blobs[job_request.order.fixed]) < prepared.order.hub_bytes
    both = (Computation(one, CPU) for one in (checked, check_order(job_request.order, job_request.blobs)))
    torch.testing.assert_close(*(one.gradient(one.first, 0) for one in both), rtol=0, atol=0)


@pytest.mark.long
def test_groups_of_experts_give_the_loss_of_transformers_and_pass_a_juror(hub):
    prepared, checked, _ = ordered(hub, "qwen3-moe", "float32")
    compute = Computation(checked, CPU)
    with groups_on_cpu() as layouts:
        loss = result_of(evaluate(compute, compute.first))[0] / 1e6
        gradient = compute.gradient(compute.first, 0)
        assert is_right(train_and_judge(compute)[1])
    assert any(size > 1 for groups in layouts for size, _ in groups.shapes)
    assert loss == pytest.approx(
        loss_of(as_users_load_it("qwen3-moe", hub.folder / "me/model", torch.float32)), abs=1e-5
    )
    torch.testing.assert_close(gradient, compute.gradient(compute.first, 0))
    program = checked.program
    tuned, _, plain = (step_launches(program.document, program.training, mode) for mode in ComputeMode)
    assert LAUNCHES_PER_NODE * len(program.training.graph.nodes) + 1 < tuned < plain
    announce = Quote.of(request_of(prepared.order, prepared.blobs)).announce(1, bytes(32), 1)
    assert announce.host_launches == prepared.order.accumulation * tuned


@pytest.mark.gpu
@pytest.mark.parametrize("family", ["qwen3-moe", "qwen3.5"])
def test_our_operators_for_a_family_pass_on_a_gpu(hub, device, family):
    checked = ordered(hub, family, "bf16")[1]
    assert is_right(train_and_judge(Computation(checked, device))[1])
    assert finished(checked, device=device)[2].weights


@pytest.mark.parametrize("precision", ["float32", "bf16"])
@pytest.mark.long
@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_a_unet_of_diffusers_is_trained_from_its_shapes(hub, precision):
    diffusers = pytest.importorskip("diffusers")
    blocks = {"down_block_types": ["CrossAttnDownBlock2D"], "up_block_types": ["CrossAttnUpBlock2D"]}
    sizes = {"block_out_channels": [16], "layers_per_block": 1, "cross_attention_dim": 16, "attention_head_dim": 2}
    torch.manual_seed(0)
    loaded = diffusers.UNet2DConditionModel(8, norm_num_groups=4, mid_block_type=None, **blocks, **sizes)
    loaded.save_pretrained(hub.folder / "me/diffusion/unet")
    weights = "unet/diffusion_pytorch_model.safetensors"
    config = dict(loaded.config)
    unet = cyxnode.from_hub("me/diffusion", lambda: type(loaded).from_config(config), weights=weights)
    for model in unet, loaded:
        torch.manual_seed(0)
        model.add_adapter(peft.LoraConfig(r=2, target_modules=["to_q", "to_v"]))
    data = {"latents": torch.randn(4, 4, 8, 8), "noise": torch.randn(4, 4, 8, 8), "prompt": torch.randn(4, 6, 16)}
    data = data | {"time": torch.tensor([3, 200, 500, 900])}
    schedule = diffusers.DDPMScheduler()

    def loss(module, batch):
        noisy = schedule.add_noise(batch["latents"], batch["noise"], batch["time"])
        return (module(noisy, batch["time"], batch["prompt"]).sample.float() - batch["noise"]).square().mean()

    recipe = Recipe(epochs=3, precision=precision)
    prepared = prepare(Job(model=unet, data=data, loss=loss, batch_size=4, validation=data, recipe=recipe))
    files = {file.cid: (hub.folder / "me/diffusion" / weights).read_bytes() for file in prepared.order.hub_files}
    compute = Computation(check_order(prepared.order, {**prepared.blobs, **files}), CPU)
    state, finding = train_and_judge(compute)
    assert files and is_right(finding) and unet.config["cross_attention_dim"] == 16
    assert not loaded.load_state_dict(load(bytes(compute.deliver(state))), strict=False).unexpected_keys
    reported = result_of(evaluate(compute, state))[0] / 1e6
    assert loss(loaded, data).item() == pytest.approx(reported, rel=5e-3 if precision == "bf16" else 1e-5)
