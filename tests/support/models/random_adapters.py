"""LoRA adapters with random weights, as PEFT saves them."""

import warnings

import torch

TOKENS = torch.arange(3, 90, 3)[None]


def save_adapter(model, folder, size=0.05, **settings):
    """Save an adapter whose weights have moved by about `size`, and return its logits for TOKENS."""
    import peft

    torch.manual_seed(1)
    with warnings.catch_warnings(action="ignore"), torch.no_grad():
        adapted = peft.get_peft_model(model, peft.LoraConfig(**{"r": 2, "target_modules": "all-linear"} | settings))
        for weight in adapted.parameters():
            if weight.requires_grad:
                weight += size * torch.randn_like(weight)
        adapted.save_pretrained(folder)
        return adapted.eval()(TOKENS).logits
