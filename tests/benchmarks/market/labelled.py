"""Reads three public data sets, and divides their tasks into tuning tasks and reported ones.

The data is not part of the repository. docs/benchmarks.md says where each file comes from.
"""

import csv
import json
import random
import re
import string
from pathlib import Path
from typing import NamedTuple

TUNING, REPORTED = 60, 200
"""How many tasks of each kind there are."""
WORDS_MOST = 25
"""Longer texts are left out, to save processor time."""
SENTIMENTS = ("negative", "positive")
TOPICS = ("World", "Sports", "Business", "Science/Tech")


class Labelled(NamedTuple):
    """A question about a text. With `options`, the answer is one of them."""

    id: str
    kind: str
    text: str
    question: str
    options: tuple[str, ...]
    label: str

    def is_right(self, answer: str) -> bool:
        """Return whether an answer matches the label exactly, as SQuAD's script compares them."""
        return _normalised(answer) == _normalised(self.label)


def read_tasks(folder: Path) -> tuple[list[Labelled], list[Labelled]]:
    """Return the tuning tasks and the reported tasks, with the kinds in turn."""
    tuning, reported = [], []
    for every in (_questions(folder), _sentiments(folder), _topics(folder)):
        tasks = [task for task in every if len(task.text.split()) <= WORDS_MOST]
        texts = list(dict.fromkeys(task.text for task in tasks))
        random.Random(0).shuffle(texts)
        order = {text: index for index, text in enumerate(texts)}
        tasks.sort(key=lambda task: order[task.text])
        tuning.append(tasks[:TUNING])
        used = {task.text for task in tasks[:TUNING]}
        reported.append([task for task in tasks if task.text not in used][:REPORTED])
    return _in_turn(tuning), _in_turn(reported)


def _in_turn(kinds: list[list[Labelled]]) -> list[Labelled]:
    return [task for row in zip(*kinds, strict=True) for task in row]


def _questions(folder: Path) -> list[Labelled]:
    articles = json.loads((folder / "xquad.en.json").read_text())["data"]
    return [
        Labelled(it["id"], "question", text, it["question"], (), answer["text"])
        for article in articles
        for paragraph in article["paragraphs"]
        for it in paragraph["qas"]
        for answer in it["answers"][:1]
        if answer["text"] in (text := _sentence_at(paragraph["context"], answer["answer_start"]))
    ]


def _sentence_at(text: str, position: int) -> str:
    starts = [0, *(found.end() for found in re.finditer(r"(?<=[a-z0-9)][.?!]) (?=[A-Z])", text))]
    end = min([start for start in starts if start > position], default=len(text))
    return text[max(start for start in starts if start <= position) : end].strip()


def _sentiments(folder: Path) -> list[Labelled]:
    rows = [line.split("\t") for line in (folder / "sst2.test.tsv").read_text().splitlines()]
    question = "What is the sentiment of this review?"
    return [
        Labelled(f"sst2-{number}", "sentiment", text, question, SENTIMENTS, SENTIMENTS[int(label)])
        for number, (text, label) in enumerate(rows)
    ]


def _topics(folder: Path) -> list[Labelled]:
    rows = csv.reader((folder / "ag_news.test.csv").read_text().splitlines())
    question = "Which topic is this article about?"
    return [
        Labelled(f"news-{number}", "topic", title, question, TOPICS, TOPICS[int(label) - 1])
        for number, (label, title, _) in enumerate(rows)
    ]


def _normalised(answer: str) -> list[str]:
    plain = answer.lower().translate(str.maketrans("", "", string.punctuation))
    return re.sub(r"\b(a|an|the)\b", " ", plain).split()
