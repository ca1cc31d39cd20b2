"""What CUDA's allocator can still get, and what it has taken."""

from __future__ import annotations

import torch


def free_vram_bytes(device: torch.device) -> int:
    """What this process can allocate now."""
    cached = torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
    return torch.cuda.mem_get_info(device)[0] + cached


def forget_peak(device: torch.device) -> None:
    """Give cached memory back to the driver, and measure the peak anew."""
    torch.cuda.empty_cache()
    torch.cuda.reset_peak_memory_stats(device)
