"""What happened to each job, and who is responsible for an acknowledged job that never ran.

BullMQ and RQ keep a job in Redis until it has run, so every missing job is the server's loss. Sidekiq and Celery
dequeue with BRPOP, and lose a job on any server in two cases:

1. The worker received the job and dropped it, without an acknowledged write that stored it again.
2. A BRPOP removed the job, but got no reply or an error. Each such BRPOP explains at most one job, which must have been
   in the queue at that time.

Every other missing job is the server's loss. Case 2 cannot be observed directly, so it can hide one lost job for each
unanswered BRPOP. Times are `time.monotonic()` of the driver.
"""

import math
from dataclasses import dataclass, field

# How long after its connection failed a BRPOP may still take effect.
LATE_EFFECT_SECONDS = 10


@dataclass
class Missing:
    dropped_by_worker: list[int] = field(default_factory=list)
    reply_lost: list[int] = field(default_factory=list)
    lost_by_server: list[int] = field(default_factory=list)


@dataclass
class History:
    # Job number to the start of its first enqueue attempt and the time of its acknowledgement.
    acknowledged: dict[int, tuple[float, float]] = field(default_factory=dict)
    # Job number to the time of the last BRPOP reply that held it.
    delivered: dict[int, float] = field(default_factory=dict)
    # Job number to the time of the last acknowledged write to Celery's `unacked`.
    stored_again: dict[int, float] = field(default_factory=dict)
    # Start and end of each BRPOP with an unknown outcome.
    unanswered: list[tuple[float, float]] = field(default_factory=list)

    def queued_during(self, job: int) -> tuple[float, float]:
        """Bounds on when the job was in the queue. The queue is FIFO, so it had left when a later job was delivered."""
        if job in self.stored_again:
            return self.stored_again[job], math.inf
        submitted, acknowledged = self.acknowledged[job]
        later = [other for other, (start, _) in self.acknowledged.items() if start > acknowledged]
        return submitted, min((self.delivered.get(other, math.inf) for other in later), default=math.inf)

    def explain(self, done: set[int]) -> Missing:
        missing, windows = Missing(), {}
        for job in sorted(self.acknowledged.keys() - done):
            if self.delivered.get(job, -math.inf) > self.stored_again.get(job, -math.inf):
                missing.dropped_by_worker.append(job)
            else:
                windows[job] = self.queued_during(job)
        # Greedy matching: the window that closes first takes the overlapping BRPOP that ends first.
        pops = sorted(self.unanswered, key=lambda pop: pop[1])
        for job, (first, last) in sorted(windows.items(), key=lambda item: item[1][1]):
            pop = next((pop for pop in pops if pop[0] <= last and first <= pop[1] + LATE_EFFECT_SECONDS), None)
            if pop is None:
                missing.lost_by_server.append(job)
            else:
                pops.remove(pop)
                missing.reply_lost.append(job)
        return missing
