"""The `submit train`, `submit predict` and `finetune` commands."""
