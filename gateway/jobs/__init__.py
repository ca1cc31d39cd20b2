"""Jobs over HTTP: prompts and trainings that a jury verifies, whatever this identity has ordered, and receipts."""
