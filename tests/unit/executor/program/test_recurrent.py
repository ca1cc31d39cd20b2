"""Stacked recurrent layers run one at a time, so that the dropout between them is reproducible."""

import pytest
import torch

from cyxnode.executor.program import drawn


@pytest.mark.filterwarnings("ignore:LSTM with projections")
@pytest.mark.parametrize("bias", [True, False])
@pytest.mark.parametrize("bidirectional", [True, False])
def test_a_stacked_lstm_with_projections_equals_pytorchs(monkeypatch, bias, bidirectional):
    monkeypatch.setattr(drawn, "_dropout", lambda rng, x, *_: x)
    lstm = torch.nn.LSTM(3, 4, 2, bias=bias, bidirectional=bidirectional, proj_size=2)
    x = torch.randn(5, 6, 3)
    count = 4 if bidirectional else 2
    state = torch.randn(count, 6, 2), torch.randn(count, 6, 4)
    output, final_state = lstm(x, state)
    result = drawn.RANDOM_OPERATORS["lstm.input"](
        None, x, state, list(lstm.parameters()), bias, 2, 0.5, True, bidirectional, False
    )
    torch.testing.assert_close(result, (output, *final_state))
