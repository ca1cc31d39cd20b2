"""The node ids that collide with attributes of `torch.nn.Module`. They are listed here so that no torch is needed."""

_ATTRIBUTE_NAMES = """
add_module apply bfloat16 buffers call_super_init children compile cpu cuda double dump_patches eval extra_repr float
forward get_buffer get_extra_state get_parameter get_submodule half ipu load_state_dict modules mtia named_buffers
named_children named_modules named_parameters parameters register_backward_hook register_buffer register_forward_hook
register_forward_pre_hook register_full_backward_hook register_full_backward_pre_hook
register_load_state_dict_post_hook register_load_state_dict_pre_hook register_module register_parameter
register_state_dict_post_hook register_state_dict_pre_hook requires_grad_ set_extra_state set_submodule share_memory
state_dict to to_empty train training type xpu zero_grad
"""
MODULE_ATTRIBUTES = frozenset(_ATTRIBUTE_NAMES.split())


def is_trainable_id(node_id: str, has_parameters: bool) -> bool:
    """Return whether PyTorch can train a node of this id. It finds parameters by attribute, and assigns `training`."""
    return node_id != "training" and not (has_parameters and node_id in MODULE_ATTRIBUTES)
