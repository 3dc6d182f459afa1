"""Reads three public data sets, and divides their tasks into tuning tasks and reported ones.

The data is not part of the repository. docs/benchmarks-market.md says where each file comes from.
"""

import csv
import json
import random
import re
import string
from pathlib import Path
from typing import NamedTuple

TUNING, REPORTED = 100, 300
"""How many tasks of each kind there are."""
PARAGRAPH_WORDS = 100
"""Longer paragraphs are left out, to save processor time."""
SENTIMENTS = ("negative", "positive")
TOPICS = ("world", "sports", "business", "technology")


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
    for tasks in (_questions(folder), _sentiments(folder), _topics(folder)):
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
        Labelled(it["id"], "question", text, it["question"], (), it["answers"][0]["text"])
        for article in articles
        for paragraph in article["paragraphs"]
        if len((text := paragraph["context"]).split()) <= PARAGRAPH_WORDS
        for it in paragraph["qas"]
    ]


def _sentiments(folder: Path) -> list[Labelled]:
    rows = [line.split("\t") for line in (folder / "sst2.test.tsv").read_text().splitlines()]
    question = "What is the sentiment of this review?"
    return [
        Labelled(f"sst2-{number}", "sentiment", text, question, SENTIMENTS, SENTIMENTS[int(label)])
        for number, (text, label) in enumerate(rows)
    ]


def _topics(folder: Path) -> list[Labelled]:
    rows = csv.reader((folder / "ag_news.test.csv").read_text().splitlines())
    question = "What is the topic of this headline?"
    return [
        Labelled(f"news-{number}", "topic", title, question, TOPICS, TOPICS[int(label) - 1])
        for number, (label, title, _) in enumerate(rows)
    ]


def _normalised(answer: str) -> list[str]:
    plain = answer.lower().translate(str.maketrans("", "", string.punctuation))
    return re.sub(r"\b(a|an|the)\b", " ", plain).split()
