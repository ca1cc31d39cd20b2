"""Lists the dtype in which each operation runs under autocast. Operations are named without their overload.

`BF16` and `FLOAT32` are CUDA's lists (`ATen/autocast_mode.h`), as far as nodes know the operations, with the composite
operations that reach them. CUDA runs every other operation in the type of its operands. Here only `FOLLOWING` and
`PROMOTING` do, and the rest keep the type that they have without autocast: some lack a bf16 kernel, and others (sums by
index, for example) accumulate in bf16 on one device and in float32 on another, which no juror could tell from cheating.
Whole recurrent layers also stay in float32, since CUDA's autocast runs them in float16.
"""

from __future__ import annotations


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


BF16 = _names("""
    addmm addmv baddbmm bmm conv1d conv2d conv3d conv_transpose1d conv_transpose2d conv_transpose3d convolution
    convolution_backward einsum gru_cell linalg_vecdot linear lstm_cell matmul mm mv prelu rnn_tanh_cell
    scaled_dot_product_attention cyxnode::expert_linear cyxnode::packed_attention
""")
FLOAT32 = _names("""
    acos asin binary_cross_entropy_with_logits cdist cosh cosine_embedding_loss cosine_similarity cross_entropy_loss
    cumprod cumsum erfinv exp expm1 group_norm hinge_embedding_loss huber_loss kl_div l1_loss layer_norm linalg_norm
    linalg_vector_norm log log10 log1p log2 log_softmax logsumexp margin_ranking_loss mse_loss multi_margin_loss
    multilabel_margin_loss nll_loss_nd norm poisson_nll_loss pow prod reciprocal rms_norm rsqrt sinh smooth_l1_loss
    soft_margin_loss softmax softplus square sum tan triplet_margin_loss
    _upsample_bicubic2d_aa _upsample_bilinear2d_aa _upsample_nearest_exact1d _upsample_nearest_exact2d
    _upsample_nearest_exact3d upsample_bicubic2d upsample_bilinear2d upsample_linear1d upsample_nearest1d
    upsample_nearest2d upsample_nearest3d upsample_trilinear3d
""")
FOLLOWING = _names("""
    abs adaptive_avg_pool1d adaptive_avg_pool2d amax argmax argmin avg_pool1d avg_pool2d batch_norm celu
    channel_shuffle clamp clamp_max clamp_min clone constant_pad_nd cos dropout elu erf feature_dropout flip gelu glu
    hardsigmoid hardswish hardtanh isfinite isinf isnan leaky_relu masked_fill max_pool1d max_pool2d max_pool3d mean
    mish neg pad pixel_shuffle pixel_unshuffle relu relu6 repeat repeat_interleave roll selu sigmoid silu sin tanh tile
    tril triu
""")
"""Operations whose result has the dtype of their first operand."""
PROMOTING = _names("add cat concat concatenate div eq ge gt le lt maximum minimum mul ne rsub stack sub where")
"""Operations that accept operands of different dtypes and return the widest."""
