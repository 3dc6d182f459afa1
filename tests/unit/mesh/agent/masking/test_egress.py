"""What may leave a handler, and how confidential texts are found."""

import io
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh import Context, Refused
from mesh.agent.masking import egress, masks, redaction
from mesh.agent.masking.redaction import CleanStream, Redactor, SensitiveValues, using
from mesh.definitions.sensitive_spans import values_at
from mesh.local.ipc.value_encoding import decode_value
from mesh.local.messages import NIL, Keep, LocalJob, LocalMessage, Log


@pytest.fixture
def secret(monkeypatch):
    monkeypatch.setattr(egress, "redactor", Redactor())
    egress.redactor.keep_out("postgres", "db")
    return "postgres"


def values_of(value, name="pin"):
    values = SensitiveValues()
    values.add(value, name, is_usable=False)
    return values


def test_a_new_kind_of_message_is_checked_by_default(secret):
    class Telegram(LocalMessage, frozen=True):
        words: dict[str, list[bytes]]

    with pytest.raises(Refused, match=r"words of a telegram holds \[secret db\]"):
        egress.checked(Telegram(words={"a": [secret.encode()]}))


def test_text_for_people_is_masked_and_a_name_may_contain_a_common_word(secret):
    assert egress.checked(Log(job=1, level=secret, text="")).level == "[secret db]"
    step = Keep(request=1, task="t", attempt=1, place="1", kind="note", label="query_postgres")
    assert egress.checked(step) == step


def test_a_thread_of_the_handler_masks_its_values_and_another_attempt_does_not():
    sent, printed = [], io.StringIO()
    job = LocalJob(job=1, task="t", attempt=1, skill="s", version="1", input=NIL)
    with using(values_of(90417)), ThreadPoolExecutor(1) as pool:
        context = Context(job, SimpleNamespace(send=sent.append))
        pool.submit(context.log, "is 90417", pin=90417, tries=2).result()
        pool.submit(CleanStream(printed).write, "90417").result()
        with using(SensitiveValues()):
            CleanStream(printed).write(" 90417")
    assert sent[0].text == "is [sensitive pin]"
    assert decode_value(sent[0].fields) == {"pin": "[sensitive pin]", "tries": 2}
    assert printed.getvalue() == "[sensitive pin] 90417"


def test_a_very_short_value_is_masked_as_a_word_and_a_mask_stays_as_it_is():
    once = Redactor().clean("pin, spin, pins", values_of("pin"))
    assert once == Redactor().clean(once, values_of("pin")) == "[sensitive pin], spin, pins"


def test_values_beyond_the_limit_are_still_masked_as_they_are(monkeypatch):
    monkeypatch.setattr(redaction, "SPELT_LIMIT", 1)
    cleaned = Redactor().clean("a%2Fb c%2Fd c/d", values_of(["a/b", "c/d"]))
    assert cleaned == "[sensitive pin] c%2Fd [sensitive pin]"


@given(st.sets(st.text("ab", min_size=1, max_size=9)), st.text("ab", max_size=30))
def test_the_index_finds_what_brute_force_finds(words, text):
    needles = masks.Needles()
    for word in (*words, *map(str, range(masks.FEW + 1))):
        needles.add(word.encode(), word)
    assert set(needles.find(text.encode())) == {
        (at, at + len(word), word)
        for word in words
        for at in range(len(text))
        if text.startswith(word, at)
    }


def test_a_search_that_is_too_much_work_masks_the_rest():
    needles = masks.Needles()
    for length in range(1000):
        needles.add(b"a" * length + b"b", "mask")
    assert [end for _, end, _ in needles.find(b"a" * 5000)] == [5000]


def test_a_mask_that_spells_its_secret_is_not_taken_for_it(secret):
    egress.redactor.keep_out(secret, secret)
    egress.refuse_secrets("the error", egress.redactor.clean(f"no role {secret}"))
    with pytest.raises(Refused):
        egress.refuse_secrets("the error", f"[secret {secret}]{secret}")


def test_a_short_secret_that_is_no_word_is_refused_in_a_name(secret):
    egress.redactor.keep_out("x7!Kq2", "pin")
    with pytest.raises(Refused):
        egress.check_step("1", "reply-x7!Kq2")


def test_a_worker_remembers_few_values_and_a_large_one_displaces_no_other(monkeypatch):
    recent = {}
    monkeypatch.setattr(redaction, "_recent", recent)
    for task, value in enumerate(["pin"] * 200 + ["x" * redaction.RECENT_BYTES]):
        job = LocalJob(job=1, task=str(task), attempt=1, skill="s", version="1", input=NIL)
        SensitiveValues(job).add(value, "pin", is_usable=True)
    assert [int(task) for _, task in recent] == list(range(201 - redaction.RECENT_LIMIT, 200))


@pytest.mark.parametrize("spans", [b"\xc1", b"\x91\x94\x09\x00\x01\xa0"])
def test_spans_that_do_not_fit_mark_the_whole_value(spans):
    assert values_at(spans, b"\x91\x07") == [("value", [7])]
