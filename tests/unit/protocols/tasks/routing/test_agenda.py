"""An agenda agrees with a dictionary of times that is searched in full."""

from hypothesis import given
from hypothesis import strategies as st

from protocols.tasks.parameters import NEVER
from protocols.tasks.routing.agenda import Agenda


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.sampled_from([None, 0, 1, 2, 3, NEVER]))))
def test_an_agenda_knows_what_is_due_after_any_changes(changes):
    agenda, times = Agenda(), {}
    for item, at in changes:
        if at is None:
            agenda.discard(item)
            times.pop(item, None)
        else:
            agenda.put(item, at)
            times[item] = at
        assert (list(agenda), agenda.due) == (list(times), min(times.values(), default=NEVER))
        due = agenda.due_items(2)
        assert sorted(due) == sorted(each for each in times if times[each] <= 2)
        assert due == sorted(due, key=times.get)
