"""Has every model answer every task once, and caches the answers with their processor time.

Only `compute` needs `torch` and `transformers`, so this module can run under another Python, as
``python -m tests.benchmarks.market.answers FOLDER``. An interrupted run continues where it stopped.
"""

import importlib
import json
import sys
import time
from collections.abc import Callable
from functools import partial
from itertools import product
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
ANSWER_TOKENS = 12
BATCH = 20

Answering = Callable[[list[Labelled]], list[str]]


class Answer(NamedTuple):
    """What a model has said, and how many seconds of one processor core that took."""

    text: str
    seconds: float


def cached(folder: Path) -> dict[tuple[str, str], Answer]:
    """Return the answers so far, by agent and task."""
    lines = (folder / CACHE).read_text().splitlines() if (folder / CACHE).exists() else []
    return {(agent, task): Answer(*rest) for agent, task, *rest in map(json.loads, lines)}


def missing(folder: Path) -> list[tuple[str, list[Labelled]]]:
    """Return the work that is left: agents, each with a batch of tasks of one kind and length."""
    known, work = cached(folder), []
    for tasks in read_tasks(folder):
        for agent, kind in product(MODELS, sorted({task.kind for task in tasks})):
            left = [task for task in tasks if task.kind == kind and (agent, task.id) not in known]
            left.sort(key=lambda task: len(task.text + task.question))
            work += [(agent, left[at : at + BATCH]) for at in range(0, len(left), BATCH)]
    return work


def compute(folder: Path) -> None:
    """Add the missing answers to the cache. The tasks of a batch share its time equally."""
    torch = importlib.import_module("torch")
    torch.set_num_threads(1)
    models: dict[str, Answering] = {}
    with torch.inference_mode(), (folder / CACHE).open("a") as cache:
        for agent, tasks in missing(folder):
            if agent not in models:
                models[agent] = _load(MODELS[agent])
                models[agent](tasks[:1])  # The first call also reads the weights from disk.
            began = time.process_time()
            texts = models[agent](tasks)
            seconds = round((time.process_time() - began) / len(tasks), 5)
            for task, text in zip(tasks, texts, strict=True):
                print(json.dumps([agent, task.id, text, seconds]), file=cache)
            cache.flush()


def _load(name: str) -> Answering:
    """Return a function that answers any tasks with a model, however ill it suits them."""
    transformers = importlib.import_module("transformers")
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    encode = partial(tokenizer, return_tensors="pt", padding=True, return_token_type_ids=False)

    def generate(tasks: list[Labelled]) -> list[str]:
        inputs = encode([_prompt(task) for task in tasks])
        tokens = model.generate(**inputs, max_new_tokens=ANSWER_TOKENS, do_sample=False)
        return tokenizer.batch_decode(tokens, skip_special_tokens=True)

    def classify(tasks: list[Labelled]) -> list[str]:
        logits = model(**encode([task.text for task in tasks])).logits
        return [model.config.id2label[int(row.argmax())].lower() for row in logits]

    def extract(tasks: list[Labelled]) -> list[str]:
        texts = [f"{it.text} ({', '.join(it.options)})" if it.options else it.text for it in tasks]
        inputs = encode([task.question for task in tasks], texts, return_offsets_mapping=True)
        offsets = inputs.pop("offset_mapping")
        scores, answers = model(**inputs), []
        for row, text in enumerate(texts):
            own = [at for at, part in enumerate(inputs.sequence_ids(row)) if part == 1]
            starts, ends = scores.start_logits[row, own], scores.end_logits[row, own]
            spans = (starts.softmax(0)[:, None] * ends.softmax(0)).triu().tril(ANSWER_TOKENS)
            start, end = divmod(int(spans.argmax()), len(own))
            answers.append(text[offsets[row, own[start], 0] : offsets[row, own[end], 1]])
        return answers

    if "t5" in name:
        answer, loader = generate, transformers.AutoModelForSeq2SeqLM
    elif "squad" in name:
        answer, loader = extract, transformers.AutoModelForQuestionAnswering
    else:
        answer, loader = classify, transformers.AutoModelForSequenceClassification
    model = loader.from_pretrained(name)
    return answer


def _prompt(task: Labelled) -> str:
    options = "\n- ".join(("\nOPTIONS:", *task.options)) if task.options else ""
    return f"{task.text}\n\n{task.question}{options}"


if __name__ == "__main__":
    compute(Path(sys.argv[1]))
