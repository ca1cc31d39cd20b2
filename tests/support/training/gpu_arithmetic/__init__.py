"""Computes on the CPU in the order of an NVIDIA GPU's kernels. `gpus.GPUS` has a context manager for each GPU.

Softmax, attention and sums follow the sources of PyTorch and CUTLASS. cuBLAS and cuDNN do not publish how they choose a
kernel, so each card stands for one possible choice. Elementwise functions such as `exp` and `rsqrt`, 3D convolutions
and all other operators keep the CPU's results. On the mock GPU, the setting `"arithmetic": "T4"` turns the emulation
on.
"""
