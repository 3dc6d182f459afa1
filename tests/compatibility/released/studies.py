"""What must come of the work that `programs/start_studies.py` leaves half-way."""

import pytest

from mesh import Refused
from tests.compatibility.released.flows import PATIENCE_S, open_question, result_of
from tests.support.processes.rig import until
from tests.support.releases.release import PROGRAMS

STUDIES = str(PROGRAMS / "studies.py")


def agree(client, text):
    client.answer(open_question(client, text)["id"], "yes")


class Studies:
    def __init__(self, version):
        left = version.program("start_studies.py")
        self.tasks, self.chains = left["tasks"], left["chains"]

    def finish_chains(self, client):
        again = client.board.post(
            {"docs/done": "Ants forage. Bees dance"}, budget={"tokens": 1000}, key="done"
        )
        assert again.id == self.chains["done"]
        assert client.chain(self.chains["open"]).status().state == "running"
        agree(client, "Study parts/open/")
        agree(client, "Study parts/spent/")
        client.chain(self.chains["cancelled"]).cancel()
        found = {}
        for name, chain in self.chains.items():
            report = client.chain(chain).wait(timeout=PATIENCE_S)
            found[name] = report.state, report.spent["tokens"]
        assert found == {
            "done": ("done", 200),
            "open": ("done", 300),
            "cancelled": ("cancelled", 100),
            "spent": ("failed", 100),
        }, found
        summaries = [client.board.get(f"summaries/{it}") for it in ("done", "open", "cancelled")]
        assert summaries == [[4, True], [6, True], None], summaries

    def finish_open_vote(self, client):
        client.board.put("read/voting", True)
        assert (found := result_of(client, self.tasks["voting"])) == ["Accept", True], found

    def replay_vote(self, client):
        client.board.delete("read/decided")  # If the vote were held again, nobody would answer.
        agree(client, "Study the decision?")
        assert (found := result_of(client, self.tasks["decided"])) == ["Accept", True], found

    def finish_reservation(self, client):
        """Each interrupted attempt costs its whole reservation, once."""
        client.board.put("commissioned", True)
        attempts = result_of(client, self.tasks["reserved"])
        until(lambda: not client.budget("acme")["reserved"].get("tokens"), "the bill", PATIENCE_S)
        lost, rest = divmod(client.budget("acme")["spent"]["tokens"], 600)
        assert rest == 100 + 250, rest
        # An attempt may have been interrupted before it could count its reservation.
        assert 1 <= client.board.get("reservations") - 1 <= lost < attempts, (lost, attempts)

    def check_scores(self, client):
        def winner(language):
            return client.options(min_confidence=0.8).call("translate", to=language)

        until(lambda: winner("fr") == "large", "the stored score to count", PATIENCE_S)
        assert client.feedback(self.tasks["de"], score=1)["agent"] == "small"
        until(lambda: winner("de") == "small", "the cheaper agent to win", PATIENCE_S)

    def check_search(self, client):
        board = client.board
        assert [each.key for each in board.search(text="Haus", prefix="briefe/")] == ["briefe/1"]
        assert board.search([0.1, 1.0], k=1, prefix="notes/")[0].key == "notes/north"
        with pytest.raises(Refused, match="tiny"):
            board.put("notes/west", {"embedding_model": "other"}, embedding=[-1.0, 0.0])

    CHECKS = (
        finish_open_vote,
        replay_vote,
        finish_chains,
        finish_reservation,
        check_scores,
        check_search,
    )
