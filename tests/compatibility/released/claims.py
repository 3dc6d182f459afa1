"""What must come of the work that `programs/start_claims.py` leaves half-way."""

from tests.compatibility.released.flows import PATIENCE_S
from tests.support.processes.rig import until
from tests.support.releases.release import PROGRAMS

CLAIMS = str(PROGRAMS / "claims.py")
CLAIMS_COMMANDS = (
    "reactions",
    "skills",
    "trace claims/handled",
    "decide is_covered amount:=1 --option Pay --option Refuse",
)


class Claims:
    def __init__(self, version):
        version.program("start_claims.py")
        self.expected = {
            "handled": ["assess 1", "paid by cheap"],
            "vote": ["assess 2", "paid by cheap"],
            "edit": ["assess 3", "assess 30", "paid by cheap"],
            "written": ["assess 4", "paid by cheap"],
            "quoted": ["assess 500", "paid by dear"],
            "files/kept": ["old"],
            "files/deleted": ["old", "None"],
            "files/pending": ["new"],
            "complaints/desk": ["alarm"],
            "appeals/1": [1, 2, 3, 4],
        }

    def add(self, client, name):
        client.board.put(f"claims/{name}", {"state": "new", "amount": 700})
        self.expected[name] = ["assess 700", "paid by dear"]

    def finish(self, client):
        def done():
            return {each.key.removeprefix("done/"): each.value for each in client.board.ls("done/")}

        def is_complete():
            found = done()
            return all(len(found.get(name, [])) >= len(it) for name, it in self.expected.items())

        assert "files/pending" not in done(), "the reaction is still paused"
        client.resume(reaction="archive")
        client.board.increment("complaints/desk", 1)
        self.add(client, "later")
        for question in client.questions():
            if question["question"].startswith("Claim"):
                client.answer(question["id"], "yes")
        until(is_complete, "the reactions", PATIENCE_S)
        until(lambda: client.tasks("dead", skill="appeal"), "the last hop", PATIENCE_S)
        assert done() == self.expected
        assert len(client.tasks("dead", skill="assess")) == 1
        left = [each.key for each in client.board.ls("claims/") if each.value["state"] == "new"]
        assert left == ["claims/failed"]
