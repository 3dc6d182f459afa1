"""A Llama of random weights that loads at once, and a hub on loopback that has it."""

import hashlib
import json
import struct
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WIDTH = 64
TEMPLATE = (
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


def write_tiny_model(folder, **changes):
    """Its tokens are single bytes, the worst case for a bound."""
    import numpy as np

    printable = [*range(33, 127), *range(161, 173), *range(174, 256)]
    special = ["<|im_start|>", "<|im_end|>"]
    tokens = [*special, *map(chr, [*printable, *range(256, 512 - len(printable))]), "zz"]
    files = {
        "config.json": {
            "model_type": "llama", "hidden_size": WIDTH, "intermediate_size": WIDTH,
            "num_hidden_layers": 1, "num_attention_heads": 2, "max_position_embeddings": 8192,
            "rms_norm_eps": 1e-5, "vocab_size": len(tokens), "bos_token_id": 0, "eos_token_id": 1,
            **changes,
        },
        "tokenizer.json": {
            "pre_tokenizer": {"pretokenizers": [{"type": "Digits"}, {"type": "ByteLevel"}]},
            "added_tokens": [{"id": i, "content": special[i], "special": True} for i in (0, 1)],
            "model": {"vocab": {token: i for i, token in enumerate(tokens)}, "merges": ["z z"]},
        },
        "tokenizer_config.json": {"chat_template": TEMPLATE},
    }  # fmt: skip
    folder.mkdir(parents=True)
    for name, content in files.items():
        (folder / name).write_text(json.dumps(content))

    random = np.random.default_rng(0)
    embeddings = random.normal(size=(len(tokens), WIDTH))
    # At temperature 0 it says letters, never half a character.
    embeddings[[not (token.isascii() and token.isalpha()) for token in tokens]] *= 0.01
    tensors = {"embed_tokens": embeddings}
    for name in ("norm", "layers.0.input_layernorm", "layers.0.post_attention_layernorm"):
        tensors[name] = np.ones(WIDTH)
    for name in ("mlp.up", "mlp.down", "mlp.gate", *(f"self_attn.{each}" for each in "qkvo")):
        tensors[f"layers.0.{name}_proj"] = random.normal(size=(WIDTH, WIDTH))
    header, data = {}, b""
    for name, values in tensors.items():
        begin, data = len(data), data + values.astype("<f2").tobytes()
        entry = {"dtype": "F16", "shape": values.shape, "data_offsets": [begin, len(data)]}
        header[f"model.{name}.weight"] = entry
    head = json.dumps(header).encode()
    head += b" " * (-len(head) % 8)
    (folder / "model.safetensors").write_bytes(struct.pack("<Q", len(head)) + head + data)
    return folder


@contextmanager
def hub(repositories):
    """Serves folders by their names; gives its URL and the names of the files downloaded."""
    downloaded = []

    class Handler(BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

        def do_HEAD(self):
            owner, name, verb, *rest = self.path.removeprefix("/api/models")[1:].split("/")
            folder, data = repositories.get(f"{owner}/{name}"), b""
            if folder and verb == "tree":
                listed = [
                    {"type": "file", "path": file.name, "size": 1, "oid": "0"}
                    for file in folder.iterdir()
                ]
                data = json.dumps(listed).encode()
            elif folder:
                data = (folder / rest[-1]).read_bytes()
                downloaded.append(rest[-1])
            self.send_response(200 if folder else 404)
            self.send_header("Content-Length", str(len(data)))
            self.send_header("ETag", hashlib.sha256(data).hexdigest())
            self.send_header("X-Repo-Commit", "a" * 40)
            self.end_headers()
            return data

        def do_GET(self):
            self.wfile.write(self.do_HEAD())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", downloaded
        finally:
            server.shutdown()
