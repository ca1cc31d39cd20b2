"""Attention over packed rows in plain PyTorch, one sequence at a time."""

import math

import torch


def with_gradients(function, operands):
    """The result, and the gradient of each operand for a fixed gradient of the result."""
    leaves = [one.detach().requires_grad_() for one in operands]
    result = function(*leaves)
    outer = torch.arange(result.numel()).add(1).sin().view(result.shape).to(result)
    return [result.detach(), *torch.autograd.grad(result, leaves, outer)]


def positions_of(lengths):
    """Return position ids. `lengths` holds the sequence lengths of each row."""
    return torch.stack([torch.cat([torch.arange(length) for length in row]) for row in lengths])


def attention_operands(lengths, width=8):
    """Query, key and value, with two heads of the query for each of the others."""
    generator = torch.Generator().manual_seed(0)
    return [torch.randn(len(lengths), heads, sum(lengths[0]), width, generator=generator) for heads in (4, 2, 2)]


def plain_packed_attention(query, key, value, lengths, scale=None, window=None, softcap=None):
    key, value = (one.repeat_interleave(query.shape[1] // key.shape[1], 1) for one in (key, value))
    rows = []
    for row, sizes in enumerate(lengths):
        mixed = []
        for q, k, v in zip(*(one[row].split(sizes, 1) for one in (query, key, value)), strict=True):
            scores = q @ k.mT * (scale or q.shape[-1] ** -0.5)
            scores = scores if softcap is None else softcap * torch.tanh(scores / softcap)
            mask = torch.ones(scores.shape[1:], dtype=torch.bool).tril().triu(1 - (window or q.shape[1]))
            mixed.append(scores.masked_fill(~mask, -math.inf).softmax(-1) @ v)
        rows.append(torch.cat(mixed, 1).transpose(0, 1))
    return torch.stack(rows)
