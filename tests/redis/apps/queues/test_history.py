"""Tests that the checker blames the server for every missing job that the library cannot have lost."""

import unittest

from history import History, Missing


def history() -> History:
    """Jobs 0 to 2 are enqueued in order, and job 2 is delivered at time 200."""
    return History(acknowledged={job: (100 + 2 * job, 101 + 2 * job) for job in range(3)}, delivered={2: 200})


class Explain(unittest.TestCase):
    def test_a_job_that_vanished_is_lost_by_the_server(self) -> None:
        self.assertEqual(history().explain({1, 2}), Missing(lost_by_server=[0]))

    def test_an_unanswered_pop_explains_only_one_job(self) -> None:
        run = history()
        run.unanswered.append((150, 151))
        self.assertEqual(run.explain({2}), Missing(reply_lost=[0], lost_by_server=[1]))

    def test_a_pop_explains_no_job_that_was_not_in_the_queue(self) -> None:
        run = history()
        run.unanswered += [(10, 11), (201, 202)]
        self.assertEqual(run.explain({1, 2}), Missing(lost_by_server=[0]))

    def test_a_delivered_job_belongs_to_the_worker_until_it_is_stored_again(self) -> None:
        run = history()
        self.assertEqual(run.explain({0, 1}), Missing(dropped_by_worker=[2]))
        run.stored_again[2] = 201
        self.assertEqual(run.explain({0, 1}), Missing(lost_by_server=[2]))


if __name__ == "__main__":
    unittest.main()
