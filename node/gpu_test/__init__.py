"""Tests a GPU with a sold fine-tuning, and writes an archive that another machine can judge.

See docs/reference/provider.md.

In the archive, `summary.txt` has the verdicts, and `report.json` the machine, what was `not_covered`, and the figures
of each part:

- `doctor`: `cyxnode doctor --gpu`. Results: each check, also in `doctor.md`.
- `sale`: `cyxnode finetune` on a temporary network, with a worker on the GPU and a juror on the CPU. Results: `bid_s`
  against `award_to_claim_s`; `start_s` for download, loading and trial; `compute_s`; the whole GPU's `peak_vram_bytes`,
  sampled four times a second; `receipt.json`.
- `order`: The fine-tuning is packed. Results: `job.order`.
- `steps`: The fine-tuning's first three steps are computed again on the GPU, outside the sandbox. Results: their
  gradients and training states; `load_s`, `eager_step_s`, `graph_step_s`, and PyTorch's `peak_vram_bytes`.
- `judging`: The CPU verifies the three steps. Results: each step's `share_of_tolerance`, and the relative `distances`
  of its gradient tensors.

A part that crashes or exceeds `--timeout` (30 minutes) is recorded as failed, and the others still run. If the doctor
finds sandbox layers that stop CUDA, the temporary worker runs without them.
"""
