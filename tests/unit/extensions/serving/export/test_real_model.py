"""A short DPO run on SmolLM2 keeps its reward margin in both export formats."""

import pytest
import torch

import cyxnode
from support.models.small_model import REPOSITORY, small_gguf

peft = pytest.importorskip("peft", reason="needs the extra finetune")
transformers = pytest.importorskip("transformers")
pytestmark = [pytest.mark.long, pytest.mark.soak]
TOPICS = ("tide", "wind", "harbour", "anchor")
ANSWERS = ("Arr, ask the captain, matey!", "I am sorry, I do not know.")
BETA = 0.1


def load(source, **options):
    return transformers.AutoModelForCausalLM.from_pretrained(source, dtype=torch.float32, **options)


def test_the_reward_margin_survives(tmp_path):
    base_gguf = small_gguf()
    texts = [f"What of the {topic}?\n{answer}" for topic in TOPICS for answer in ANSWERS]
    batch = transformers.AutoTokenizer.from_pretrained(REPOSITORY)(texts, padding=True, return_tensors="pt")

    def preferences(model):
        logits = model(**batch).logits[:, :-1]
        likelihoods = logits.log_softmax(-1).gather(2, batch.input_ids[:, 1:, None])[..., 0]
        totals = (likelihoods * batch.attention_mask[:, 1:]).sum(1)
        return BETA * (totals[::2] - totals[1::2])

    @torch.no_grad()
    def margin(model):
        return float((preferences(model) - reference).mean())

    torch.manual_seed(0)
    model = peft.get_peft_model(load(REPOSITORY), peft.LoraConfig(r=16, lora_alpha=32, target_modules="all-linear"))
    reference = preferences(model).detach()
    optimizer = torch.optim.AdamW(model.parameters(), lr=2e-5)
    for _ in range(6):
        optimizer.zero_grad()
        torch.nn.functional.softplus(reference - preferences(model)).mean().backward()
        optimizer.step()
    model.save_pretrained(tmp_path / "adapter")
    margins = {"adapter": margin(model)}
    model = model.merge_and_unload()
    for weight in model.parameters():
        weight.data = weight.data.bfloat16().float()
    margins["nearest"] = margin(model)
    del model, optimizer

    folder = cyxnode.export(tmp_path / "adapter", tmp_path / "merged")
    margins["folder"] = margin(load(folder.path))
    file = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf")
    margins["gguf"] = margin(load(tmp_path, gguf_file="a.gguf")) - margin(
        load(base_gguf.parent, gguf_file=base_gguf.name)
    )
    print(margins, folder, file, sep="\n")
    assert margins["nearest"] < 0.6 * margins["adapter"]
    assert [margins["folder"], margins["gguf"]] == pytest.approx([margins["adapter"]] * 2, rel=0.05)
