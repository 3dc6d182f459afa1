"""A click that was aimed at one button never acts through another that has taken its place."""

import pytest
from playwright.sync_api import expect

from tests.support.web.chromium import press, rows, visit

CLICK_WHEN_REPLACED = """(button) => {
    const box = button.getBoundingClientRect();
    const [x, y] = [box.x + box.width / 2, box.y + box.height / 2];
    const name = (each) => each.getAttribute("aria-label") ?? each.textContent;
    const before = name(button);
    window.secondClick = new Promise((resolve) => {
        const observer = new MutationObserver(() => {
            const other = document.elementFromPoint(x, y)?.closest("button");
            if (other && (other !== button || name(other) !== before)) {
                observer.disconnect();
                let arrived = false;
                other.addEventListener("click", () => (arrived = true));
                other.dispatchEvent(
                    new MouseEvent("click", { detail: 1, bubbles: true, cancelable: true })
                );
                resolve({ name: name(other), arrived });
            }
        });
        observer.observe(document.body, { subtree: true, childList: true, attributes: true });
    });
}"""
"""Clicks the spot of a button as soon as another is there, however slow the machine is."""


def aim_at(button):
    button.scroll_into_view_if_needed()
    expect(button).to_be_enabled()
    button.evaluate(CLICK_WHEN_REPLACED)


def assert_click_is_dropped(page, name):
    page.wait_for_function("window.secondClick.then((click) => (window.told = click))")
    assert page.evaluate("window.told") == {"name": name, "arrived": False}


def ask(client, count, **how):
    return [client.submit("mesh.people", text=f"Refund {n}?", **how) for n in range(count)]


@pytest.mark.parametrize("place", [0, -1], ids=["first", "last, scrolled to the end"])
def test_a_double_click_answers_one_question(page, client, place):
    asked = ask(client, 8, options=["yes", "no"])
    visit(page, "/questions")
    buttons = page.get_by_role("button", name="yes", exact=True)
    expect(buttons).to_have_count(8)
    page.evaluate(f"scrollTo(0, {-place} * document.body.scrollHeight)")
    aim_at(buttons.nth(place))
    buttons.nth(place).click()
    assert_click_is_dropped(page, "yes")
    assert asked[place].result(60) == "yes"
    press(page.get_by_role("region", name="Refund 1?"), "no")
    assert asked[1].result(60) == "no"
    assert len(client.questions()) == 6


def test_a_form_that_moves_up_after_somebody_elses_answer_is_not_sent(page, client):
    ask(client, 2)
    visit(page, "/questions")
    buttons = page.get_by_role("button", name="Answer", exact=True)
    expect(buttons).to_have_count(2)
    aim_at(buttons.first)
    client.answer(client.questions()[0]["id"], "done")
    assert_click_is_dropped(page, "Answer")


def test_the_second_of_two_answers_is_refused_and_keeps_its_text(page, client):
    (asked,) = ask(client, 1)
    with page.context.new_page() as other:
        for tab, answer in ((page, "mine"), (other, "theirs")):
            visit(tab, "/questions")
            tab.get_by_label("Your answer").fill(answer)
        press(other, "Answer")
        expect(other.get_by_text("No questions are waiting")).to_be_visible()
    expect(page.get_by_text("This question is no longer open")).to_be_visible()
    press(page, "Answer")
    expect(page.get_by_role("region").get_by_role("alert")).to_contain_text("it was answered")
    expect(page.get_by_label("Your answer")).to_have_value("mine")
    assert asked.result(60) == "theirs"
    press(page, "Dismiss")
    expect(page.get_by_text("No questions are waiting")).to_be_visible()


def test_a_row_that_moves_under_the_pointer_takes_no_click(page, client):
    client.board.put("moving/b", 1)
    visit(page, "/blackboard?prefix=moving/")
    aim_at(rows(page, "Entries", "moving/b").get_by_role("button", name="Delete moving/b"))
    client.board.put("moving/a", 1)
    assert_click_is_dropped(page, "Delete moving/a")
