"""Converts a model's safetensors to the GGUF that llama.cpp loads, at 8 bits a weight.

Only Llama's plain architecture with SmolLM's tokenizer is converted. A model that
is converted nearly right still talks, only worse, so all others are refused.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gguf
import numpy as np
from gguf.utility import SafetensorsLocal
from numpy.typing import NDArray

from mesh.models.errors import NoModel

_FLOATS = {"F32": "<f4", "F16": "<f2"}
_Q8 = gguf.GGMLQuantizationType.Q8_0


def check(folder: Path, name: str) -> None:
    """Raises `NoModel` if a model cannot be converted to GGUF. The weights are not needed yet."""
    config, tokenizer = _read(folder / "config.json"), _read(folder / "tokenizer.json")
    splits = (tokenizer.get("pre_tokenizer") or {}).get("pretokenizers", ())
    if config.get("model_type") != "llama":
        obstacle = f"its architecture is {config.get('model_type')}"
    elif _rope(config).get("rope_type", "default") != "default" or config.get("rope_scaling"):
        obstacle = "it uses RoPE scaling"
    elif [split["type"] for split in splits] != ["Digits", "ByteLevel"]:
        obstacle = "it uses a different tokenizer"
    else:
        return
    raise NoModel(
        f"{name} has no GGUF file, and only safetensors of the SmolLM2 family are converted: "
        f"{obstacle}. Name a GGUF of it; on the hub their names mostly end in -GGUF",
    )


def convert(folder: Path, target: Path) -> None:
    """Converts the model in `folder`, which must have passed `check`, to one GGUF file."""
    config = _read(folder / "config.json")
    heads = config["num_attention_heads"]
    shared_heads = config.get("num_key_value_heads", heads)
    writer = gguf.GGUFWriter(target, "llama")
    writer.add_file_type(gguf.LlamaFileType.MOSTLY_Q8_0)
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(heads)
    writer.add_head_count_kv(shared_heads)
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_rope_freq_base(_rope(config).get("rope_theta", 10_000))
    _add_vocabulary(writer, folder, config["vocab_size"])

    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    for name, weights in _tensors(folder):
        known = names.get_name(name, try_suffixes=(".weight", ".bias"))
        if known is None:
            raise ValueError(
                f"the model has a tensor {name}, which is not part of the Llama architecture"
            )
        if ".q_proj." in name or ".k_proj." in name:
            weights = _paired(weights, heads if ".q_proj." in name else shared_heads)
        if weights.ndim == 2 and weights.shape[1] % gguf.GGML_QUANT_SIZES[_Q8][0] == 0:
            writer.add_tensor(known, gguf.quantize(weights, _Q8), raw_dtype=_Q8)
        else:
            writer.add_tensor(known, weights)
    try:
        writer.write_header_to_file()
        writer.write_kv_data_to_file()
        writer.write_tensors_to_file()
    finally:
        writer.close()


def _add_vocabulary(writer: gguf.GGUFWriter, folder: Path, size: int) -> None:
    tokenizer = _read(folder / "tokenizer.json")
    texts = [f"[PAD{number}]" for number in range(size)]
    kinds = [gguf.TokenType.UNUSED] * size
    for text, number in tokenizer["model"]["vocab"].items():
        texts[number], kinds[number] = text, gguf.TokenType.NORMAL
    for added in tokenizer["added_tokens"]:
        kind = gguf.TokenType.CONTROL if added["special"] else gguf.TokenType.USER_DEFINED
        texts[added["id"]], kinds[added["id"]] = added["content"], kind
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(texts)
    writer.add_token_types(kinds)
    gguf.SpecialVocab(folder, load_merges=True).add_to_gguf(writer, quiet=True)


def _tensors(folder: Path) -> Iterator[tuple[str, NDArray[np.float32]]]:
    for file in sorted(folder.glob("*.safetensors")):
        with SafetensorsLocal(file) as tensors:
            for name, tensor in tensors.items():
                raw = tensor.mmap_bytes()
                if tensor.dtype == "BF16":  # the upper half of a float32
                    values = (raw.view("<u2").astype(np.uint32) << 16).view(np.float32)
                else:
                    values = raw.view(_FLOATS[tensor.dtype]).astype(np.float32)
                yield name, np.asarray(values).reshape(tensor.shape)


def _paired(weights: NDArray[np.float32], heads: int) -> NDArray[np.float32]:
    """Interleaves the two halves of each head: llama.cpp rotates neighbouring rows together."""
    rows = np.arange(len(weights)).reshape(heads, 2, -1).transpose(0, 2, 1)
    return weights[rows.ravel()]


def _rope(config: dict[str, Any]) -> dict[str, Any]:
    return config.get("rope_parameters") or config


def _read(file: Path) -> dict[str, Any]:
    return dict(json.loads(file.read_bytes())) if file.exists() else {}
