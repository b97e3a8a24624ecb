import json
import os
import pathlib

from support import Case

from lockerd import Busy, Deadlock, Lock, Stale, all_of, any_of

ROOT = pathlib.Path(os.environ.get("SOURCE") or pathlib.Path(__file__).parent / "..").resolve().parents[1]
CASES = ROOT / "internal/rules/request/testdata/cases.json"


class Amounts(Case):
    def test_requests_get_the_same_answers_as_in_go(self) -> None:
        def ask(locks: int = 1, every: bool = False, timeout: "float | None" = None, **options: object) -> None:
            choice = (all_of if every else any_of)(*map(str, range(locks)))
            Lock(choice, **options)._new_use(timeout, blocks_thread=True)

        for case in json.loads(CASES.read_text()):
            with self.subTest(case=str(case)):
                error = case.pop("error", None)
                if error:
                    self.assertRaisesRegex(ValueError, error, ask, **case)
                else:
                    ask(**case)

    def test_amounts_by_name(self) -> None:
        gpu, licence = self.name + "g", self.name + "l"
        with Lock(gpu, slots=4), Lock(self.name, take={gpu: 2}, slots={gpu: 4, licence: 1}) as lock:
            self.assertEqual([lock.slots_of(name) for name in lock.granted], [(), (1, 2), (0,)])
            self.assertRaises(Busy, Lock(self.name, 0).acquire)
            self.assertRaises(Deadlock, Lock(licence, reentrant=True).acquire)
            with Lock(gpu, take={gpu: 2}, reentrant=True) as inner:
                self.assertEqual(inner.fence, lock.fence)

    def test_extend_sets_a_new_end(self) -> None:
        tickets = []
        Lock(self.name).reserve(tickets.append)
        lock = Lock(self.name, ticket=tickets[0])
        lock.extend(0.01)
        self.await_table()
        self.assertRaises(Stale, lock.extend, 60)
