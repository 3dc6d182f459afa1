"""Tantivy and SQLite's FTS5 in this process, for `real_text` and docs/design/blackboard.md.

python -m tests.benchmarks.other_systems.text_engines FOLDER 30000
"""

import re
import sqlite3
import statistics
import sys
import time
from pathlib import Path

import tantivy
from tantivy import Filter, Occur, Query

from tests.benchmarks.data.text_collections import abstracts, recombined


def analyser(*filters):
    builder = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple()).filter(Filter.lowercase())
    for each in filters:
        builder = builder.filter(each)
    return builder.build()


class Tantivy:
    """An index in memory, with tantivy's English stemmer. It stores nothing but the words."""

    def __init__(self, texts):
        builder = tantivy.SchemaBuilder()
        builder.add_text_field("text", tokenizer_name="en_stem", index_option="freq")
        builder.add_text_field("space", tokenizer_name="raw", index_option="basic")
        self.schema = builder.build()
        index = tantivy.Index(self.schema)
        writer = index.writer(512_000_000, 1)
        for number, text in enumerate(texts):
            writer.add_document(tantivy.Document(text=text, space="docs" if number else "other"))
        writer.commit()
        writer.wait_merging_threads()
        index.reload()
        self.searcher, self.words = index.searcher(), analyser(Filter.stemmer("english"))

    def terms(self, text):
        return [
            Query.term_query(self.schema, "text", it, "freq") for it in self.words.analyze(text)
        ]

    def search(self, text):
        query = Query.boolean_query([(Occur.Should, each) for each in self.terms(text)])
        return self.searcher.search(query, 10, count=False).hits

    def search_a_space(self, text):
        """Also counts each word in the space, which is the least that its own statistics take."""
        space, terms = Query.term_query(self.schema, "space", "docs", "basic"), self.terms(text)
        for each in terms:
            self.searcher.search(space.and_must_match(each), 1, count=True)
        query = Query.boolean_query([(Occur.Should, each) for each in terms])
        return self.searcher.search(space.and_must_match(query), 10, count=False).hits


class Fts5:
    """One merged segment in memory, without stop words and without a join."""

    def __init__(self, texts):
        self.words = analyser(Filter.stopword("english"))
        self.db = sqlite3.connect(":memory:")
        self.db.execute("create virtual table t using fts5 (text, content='', tokenize=porter)")
        rows = ([" ".join(self.words.analyze(each))] for each in texts)
        self.db.executemany("insert into t values (?)", rows)
        self.db.execute("insert into t (t) values ('optimize')")

    def search(self, text):
        words = " OR ".join(f'"{each}"' for each in self.words.analyze(re.sub('"', " ", text)))
        statement = "select rowid from t where t match ? order by bm25(t) limit 10"
        return self.db.execute(statement, [words]).fetchall()


def main(folder, count):
    texts = list(recombined(folder, count))
    library, fts5 = Tantivy(texts), Fts5(texts)
    for collection in abstracts(folder):
        for search in (library.search, library.search_a_space, fts5.search):
            times = []
            for text, _ in collection.questions[::5]:
                began = time.process_time()
                search(text)
                times.append(1000 * (time.process_time() - began))
            print(
                f"{collection.name:10} {search.__qualname__:24} {statistics.median(times):.2f} ms"
            )


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
