"""Data-parallel training with one process per rank, all in one sandbox and connected by torch.distributed."""
