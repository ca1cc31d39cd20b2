"""A LoRA on text with images trains on a node to the weights of a plain PyTorch loop."""

import pytest
import torch
from peft import LoraConfig, get_peft_model
from safetensors.torch import load
from torch.utils.data import DataLoader
from transformers import AutoConfig, AutoModelForImageTextToText

from cyxnode.executor.judging.rule import can_be_judged
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import prepare
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import assistant, user
from support.training.data_jobs import job_from_settings
from support.training.judged_orders import drive
from support.training.trainer_jobs import ARGUMENTS, assert_trains_like_local, tokenizer
from support.training.training_orders import CPU, finished

IMAGE_TOKEN = 99
LAYER = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
TEXT = LAYER | {"vocab_size": 320, "num_key_value_heads": 2, "head_dim": 8, "sliding_window": 8}
VISION = LAYER | {"image_size": 8, "patch_size": 4}
FAMILIES = {
    "gemma3": {"mm_tokens_per_image": 4},
    "llava": {"vision_feature_layer": -1},
    "smolvlm": {"pad_token_id": 0},
    "qwen3_vl": {"vision_config": {"depth": 1, "hidden_size": 16, "num_heads": 2, "out_hidden_size": 16}},
}


def lora_model(family, image_token=IMAGE_TOKEN):
    settings = {"text_config": dict(TEXT), "vision_config": dict(VISION)} | FAMILIES[family]
    config = AutoConfig.for_model(family, **settings)
    config.image_token_id = image_token
    model = AutoModelForImageTextToText.from_config(config)
    for parameter in model.parameters():
        parameter.data += 0.2 * torch.randn_like(parameter)  # Gemma's image projection begins at zero.
    return get_peft_model(model, LoraConfig(target_modules=["q_proj", "v_proj"])).train()


def example(images):
    input_ids = torch.randint(5, 90, (14,))
    for image in range(images):
        input_ids[1 + 5 * image : 5 + 5 * image] = IMAGE_TOKEN
    is_image = input_ids == IMAGE_TOKEN
    return {
        "input_ids": input_ids,
        "token_type_ids": is_image.long(),
        "labels": input_ids.masked_fill(is_image, -100),
        "pixel_values": torch.randn(images, 3, 8, 8),
    }


def collate(examples):
    batch = {name: torch.stack([row[name] for row in examples]) for name in ("input_ids", "token_type_ids", "labels")}
    images = torch.cat([row["pixel_values"] for row in examples])
    return batch | ({"pixel_values": images} if len(images) else {})


def loader_of(examples):
    return DataLoader(examples, batch_size=2, collate_fn=collate)


def prepared_job(model, data, **settings):
    return prepare(job_from_settings({"model": model, "data": data, "validation": 0, "epochs": 1, **settings}))


@pytest.mark.long
@pytest.mark.parametrize("family", ["gemma3", "llava"])
def test_examples_with_any_number_of_images_train_as_in_pytorch(family):
    model = lora_model(family)
    loader = loader_of([example(images) for images in (0, 0, 1, 1, 0, 2, 2, 1, 0, 1)])
    validation = [example(images) for images in (0, 2)]
    optimizer = torch.optim.SGD([weight for weight in model.parameters() if weight.requires_grad], lr=0.3)
    prepared = prepared_job(model, loader, optimizer=optimizer, validation=loader_of(validation))
    order = check_order(prepared.order, prepared.blobs)
    weights = load(bytes(finished(order)[2].weights))

    for batch in loader:
        optimizer.zero_grad()
        model(**batch).loss.backward()
        optimizer.step()
    assert any("vision_tower" in name and "lora_B" in name and value.any() for name, value in weights.items())
    torch.testing.assert_close(weights, {name: model.state_dict()[name] for name in weights}, rtol=1e-4, atol=2e-6)
    validation_batch = {name: torch.tensor(column) for name, column in prepared.held_out.items()}
    torch.testing.assert_close(prepared.step(model, validation_batch), model(**collate(validation)).loss)
    assert b"scaled_dot_product_attention" in prepared.captured.document
    computation = Computation(order, CPU)
    assert drive(can_be_judged(computation, 2, computation.first, 0), None)


@pytest.mark.parametrize("container", [loader_of, list])
def test_truncated_image_tokens_are_refused_in_any_batch(container):
    examples = [example(1) for _ in range(6)]
    examples[-1]["input_ids"][4] = 5
    with pytest.raises(LocalError, match=r"image tokens for \d images, and each image needs 4"):
        prepared_job(lora_model("llava"), container(examples))


@pytest.mark.parametrize("container", [loader_of, list])
@pytest.mark.parametrize("family", ["smolvlm", "qwen3_vl"])
def test_another_vision_family_is_refused_by_name(family, container):
    with pytest.raises(LocalError, match=f"not supported for {family} models.*Gemma 3 or LLaVA"):
        prepared_job(lora_model(family), container([example(2) for _ in range(4)]))


def llava_trainer(folder):
    from datasets import Dataset
    from PIL import Image
    from transformers import CLIPImageProcessor, LlavaProcessor
    from trl import SFTConfig, SFTTrainer

    text_tokenizer = tokenizer()
    text_tokenizer.add_tokens("<image>", special_tokens=True)
    template = (
        "{% for turn in messages %}{% for part in turn.content %}{{ part.text or '<image>' }}{% endfor %}{% endfor %}"
    )
    image_processor = CLIPImageProcessor(size={"shortest_edge": 8}, crop_size=8)
    processor = LlavaProcessor(image_processor, text_tokenizer, patch_size=4, chat_template=template)
    rows = [
        {
            "messages": [user("Which colours?"), assistant("Red. " * images + "No more.")],
            "images": [Image.new("RGB", (12, 9), (40 * row, 200 * index, 0)) for index in range(images)],
        }
        for row, images in enumerate((1, 2, 1, 0, 1, 2))
    ]
    torch.manual_seed(0)
    model = lora_model("llava", processor.image_token_id)
    arguments = {"bf16": False, "num_train_epochs": 1, "gradient_accumulation_steps": 2, "eval_strategy": "epoch"}
    options = SFTConfig(str(folder), max_length=None, **ARGUMENTS | arguments)
    dataset = Dataset.from_list(rows)
    return SFTTrainer(model, options, train_dataset=dataset, eval_dataset=dataset, processing_class=processor)


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_an_sft_trainer_with_a_processor_trains_as_it_does_locally(tmp_path, monkeypatch):
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
    assert_trains_like_local(lambda: llava_trainer(tmp_path))
