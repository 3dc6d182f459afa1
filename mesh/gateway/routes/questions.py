"""Lists and answers the questions that tasks ask people."""

from typing import Any

from starlette.responses import Response

from mesh.gateway import shapes
from mesh.gateway.auth import Caller
from mesh.gateway.operations import KEY, Fields, Operation, client_with_headers
from mesh.gateway.problems import json_response


class Answer(Fields):
    """One of the question's options, or a value that matches its schema."""

    value: Any


async def list_questions(caller: Caller) -> Response:
    """Lists the open questions that the token may see.

    The list has the oldest 1,000.
    """
    questions = await caller.client.questions()
    return json_response({"questions": list(questions), "unanswered": questions.unanswered})


async def get_question(caller: Caller, question: str) -> Response:
    """Returns one question in full, even if it has been answered."""
    return json_response((await caller.client.questions(question))[0])


async def answer_question(caller: Caller, question: str, body: Answer) -> Response:
    """Answers a question. The first valid answer is accepted."""
    return json_response(await client_with_headers(caller).answer(question, body.value))


QUESTION = "/v1/questions/{question}"
OPERATIONS = (
    Operation("GET", "/v1/questions", list_questions, {200: shapes.QuestionList}),
    Operation("GET", QUESTION, get_question, {200: shapes.Question}),
    Operation(
        "POST",
        f"{QUESTION}/answer",
        answer_question,
        {200: shapes.AnswerReceipt},
        body=Answer,
        headers=(KEY,),
    ),
)
