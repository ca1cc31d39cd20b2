"""Models of speech and other sounds."""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from architectures.pretrained import Batch, add

WAVES = {
    "hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4, "intermediate_size": 64, "vocab_size": 20,
    "conv_dim": [16, 16], "conv_stride": [5, 4], "conv_kernel": [10, 8], "num_feat_extract_layers": 2,
    "num_conv_pos_embeddings": 8, "num_conv_pos_embedding_groups": 4, "classifier_proj_size": 16, "num_labels": 3,
    "pad_token_id": 0,
}  # fmt: skip
PLAIN = {"apply_spec_augment": False, "layerdrop": 0.0}


def waveform_batch() -> Batch:
    """Return a batch of waveforms with a class for each."""
    return {"input_values": torch.randn(2, 800), "labels": torch.randint(0, 3, (2,))}


def transcript_batch() -> Batch:
    """Return a batch of waveforms with their transcripts."""
    return {"input_values": torch.randn(2, 800), "labels": torch.randint(1, 20, (2, 5))}


add("wav2vec2_classifier", "Wav2Vec2ForSequenceClassification", waveform_batch, PLAIN, **WAVES, mask_time_length=2)
add("wav2vec2_plain", "Wav2Vec2ForSequenceClassification", waveform_batch, **WAVES, **PLAIN)
add("hubert_plain", "HubertForSequenceClassification", waveform_batch, **WAVES, **PLAIN)


def padded_ctc_loss(module: nn.Module, batch: Batch) -> Tensor:
    """Return the CTC loss for padded rows of labels, without selecting labels by value."""
    log_probabilities = module(batch["input_values"]).logits.log_softmax(-1).transpose(0, 1)
    frames = torch.full((2,), len(log_probabilities))
    labels = torch.full((2,), batch["labels"].shape[1])
    return F.ctc_loss(log_probabilities, batch["labels"], frames, labels)


add(
    "wav2vec2_letters",
    "Wav2Vec2ForCTC",
    transcript_batch,
    {**PLAIN, "loss": padded_ctc_loss},
    **WAVES,
    mask_time_length=2,
)


def spectrogram_batch() -> Batch:
    return {"input_values": torch.randn(2, 24, 16), "labels": torch.randint(0, 3, (2,))}


AST = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4, "intermediate_size": 64, "num_labels": 3}
AST |= {"patch_size": 8, "frequency_stride": 8, "time_stride": 8, "max_length": 24, "num_mel_bins": 16}
add("ast_spectrogram", "ASTForAudioClassification", spectrogram_batch, **AST)


def whisper_batch() -> Batch:
    return {"input_features": torch.randn(2, 16, 40), "labels": torch.randint(3, 60, (2, 6))}


WHISPER = {
    "vocab_size": 60, "num_mel_bins": 16, "d_model": 32, "encoder_layers": 2, "decoder_layers": 2, "pad_token_id": 0,
    "encoder_attention_heads": 4, "decoder_attention_heads": 4, "encoder_ffn_dim": 64, "decoder_ffn_dim": 64,
    "max_source_positions": 20, "max_target_positions": 20, "decoder_start_token_id": 1, "bos_token_id": 1,
    "eos_token_id": 2,
}  # fmt: skip
add("whisper", "WhisperForConditionalGeneration", whisper_batch, **WHISPER)
