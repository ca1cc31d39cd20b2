"""`python -m cyxnode.gateway.tuning.merging MODEL ADAPTER WHOLE`: write a model with its adapter as one model.

Folders but for MODEL, which may be what `capturing` takes. A process of its own, since the whole model is in memory.
"""

from __future__ import annotations

import sys


def main(name: str, adapter: str, whole: str) -> None:
    from peft import PeftModel

    from ...client.finetuning.base_model import BaseModel

    base = BaseModel(name)
    PeftModel.from_pretrained(base.loaded(), adapter).merge_and_unload().save_pretrained(whole)
    base.tokenizer().save_pretrained(whole)


if __name__ == "__main__":
    main(*sys.argv[1:])
