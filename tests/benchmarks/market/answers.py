"""Has every model answer every task once, and caches the answers with their processor time.

Only `compute` needs `torch` and `transformers`, so this module can run under another Python, as
``python -m tests.benchmarks.market.answers FOLDER``. An interrupted run continues where it stopped.
"""

import importlib
import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.benchmarks.market.labelled import Labelled, read_tasks

MODELS = {
    "t5-small": "google/flan-t5-small",
    "t5-base": "google/flan-t5-base",
    "bert-sentiment": "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
    "bert-questions": "distilbert/distilbert-base-cased-distilled-squad",
}
"""By the name of its agent, a model's name at Hugging Face."""
CACHE = "answers.jsonl"
ANSWER_TOKENS = 24


class Answer(NamedTuple):
    """What a model has said, and how many seconds of one processor core that took."""

    text: str
    seconds: float


def cached(folder: Path) -> dict[tuple[str, str], Answer]:
    """Return the answers so far, by agent and task."""
    lines = (folder / CACHE).read_text().splitlines() if (folder / CACHE).exists() else []
    return {(agent, task): Answer(*rest) for agent, task, *rest in map(json.loads, lines)}


def missing(folder: Path) -> list[tuple[str, Labelled]]:
    """Return the agents and tasks that have no answer yet."""
    known, (tuning, reported) = cached(folder), read_tasks(folder)
    pairs = [(agent, task) for task in (*tuning, *reported) for agent in MODELS]
    return [(agent, task) for agent, task in pairs if (agent, task.id) not in known]


def compute(folder: Path) -> None:
    """Add the missing answers to the cache."""
    torch = importlib.import_module("torch")
    torch.set_num_threads(1)
    models: dict[str, Callable[[Labelled], str]] = {}
    with torch.inference_mode(), (folder / CACHE).open("a") as cache:
        for agent, task in missing(folder):
            if agent not in models:
                models[agent] = _load(MODELS[agent])
                models[agent](task)  # The first call also reads the weights from disk.
            began = time.process_time()
            text = models[agent](task)
            seconds = round(time.process_time() - began, 4)
            print(json.dumps([agent, task.id, text, seconds]), file=cache, flush=True)


def _load(name: str) -> Callable[[Labelled], str]:
    """Return a function that answers any task with a model, however ill it suits the task."""
    transformers = importlib.import_module("transformers")
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)

    def generate(task: Labelled) -> str:
        options = "\n- ".join(("\nOPTIONS:", *task.options)) if task.options else ""
        prompt = f"{task.text}\n\n{task.question}{options}"
        inputs = tokenizer(prompt, return_tensors="pt")
        tokens = model.generate(**inputs, max_new_tokens=ANSWER_TOKENS, do_sample=False)
        return tokenizer.decode(tokens[0], skip_special_tokens=True)

    def classify(task: Labelled) -> str:
        logits = model(**tokenizer(task.text, return_tensors="pt")).logits
        return model.config.id2label[int(logits.argmax())].lower()

    def extract(task: Labelled) -> str:
        text = f"{task.text} ({', '.join(task.options)})" if task.options else task.text
        inputs = tokenizer(task.question, text, return_tensors="pt", return_offsets_mapping=True)
        offsets, first = inputs.pop("offset_mapping")[0], inputs.sequence_ids().index(1)
        inputs.pop("token_type_ids", None)
        scores = model(**inputs)
        starts, ends = scores.start_logits[0, first:-1], scores.end_logits[0, first:-1]
        spans = (starts.softmax(0)[:, None] * ends.softmax(0)).triu().tril(ANSWER_TOKENS)
        start, end = divmod(int(spans.argmax()), len(ends))
        return text[offsets[first + start][0] : offsets[first + end][1]]

    if "t5" in name:
        answer, loader = generate, transformers.AutoModelForSeq2SeqLM
    elif "squad" in name:
        answer, loader = extract, transformers.AutoModelForQuestionAnswering
    else:
        answer, loader = classify, transformers.AutoModelForSequenceClassification
    model = loader.from_pretrained(name)
    return answer


if __name__ == "__main__":
    compute(Path(sys.argv[1]))
