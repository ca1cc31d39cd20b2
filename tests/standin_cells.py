"""The fused LSTM and GRU cells that torch calls on every device but the CPU, for the stand-in device."""

import torch


def _biased(gates, bias):
    return gates if bias is None else gates + bias


def lstm_cell(input_gates, hidden_gates, cell, input_bias=None, hidden_bias=None):
    gates = _biased(input_gates, input_bias) + _biased(hidden_gates, hidden_bias)
    entering, forgetting, candidate, leaving = gates.chunk(4, 1)
    cell = forgetting.sigmoid() * cell + entering.sigmoid() * candidate.tanh()
    return leaving.sigmoid() * cell.tanh(), cell, cell.new_empty(0)


def gru_cell(input_gates, hidden_gates, hidden, input_bias=None, hidden_bias=None):
    given, own = _biased(input_gates, input_bias).chunk(3, 1), _biased(hidden_gates, hidden_bias).chunk(3, 1)
    reset, update = torch.sigmoid(given[0] + own[0]), torch.sigmoid(given[1] + own[1])
    candidate = torch.tanh(given[2] + reset * own[2])
    return candidate + update * (hidden - candidate), hidden.new_empty(0)


CELLS = {"_thnn_fused_lstm_cell": lstm_cell, "_thnn_fused_gru_cell": gru_cell}
