package fsm

import (
	"slices"
	"testing"
	"time"
)

// retries stores retry delays, and tries a call with one attempt again because it was never sent.
func (r *recorder) retries() {
	task := hourlyTask()
	task.Name, task.Attempts = "spaced", 1
	for _, delay := range []time.Duration{-time.Second, time.Second - 1, MaxRetryDelay + 1} {
		task.RetryDelay = delay
		r.no(&PutTask{Task: task})
	}
	task.RetryDelay = 10 * time.Minute
	r.ok(&PutTask{Task: task}, &RequestRun{Task: task.Name})

	id, n := r.f.View().OpenOf(task.Name)[0].ID(), r.f.View().Nodes()[0].ID
	for attempt := 1; attempt <= UnsentAttempts; attempt++ {
		fence := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: attempt, Node: n}).Revision
		r.ok(&StartOccurrence{id, fence, n}, &FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n, Error: "refused", Unsent: true})
		r.no(&ClaimOccurrence{OccurrenceID: id, Attempt: attempt + 1, Node: n})
		r.now = r.now.Add(task.RetryDelay)
	}
}

func TestFieldsForRetriesNeedTheirLevel(t *testing.T) {
	task := hourlyTask()
	task.RetryDelay = time.Minute
	for _, c := range []Command{&PutTask{Task: task}, &PutWritingTask{Task: task}, &FinishOccurrence{Unsent: true}} {
		if got := LevelOf(c); got != LevelRetries {
			t.Errorf("LevelOf(%T) = %d, want %d", c, got, LevelRetries)
		}
	}
}

// failAttempt fails the next attempt of a run as soon as it is due. how is u for an unsent call, s for a sent one, l for a node that is
// lost after the start, and c for one that is lost before.
func (h *history) failAttempt(task string, how rune) {
	o, n := h.f.View().OpenOf(task)[0], h.f.View().Nodes()[0].ID
	h.now = max(StampOf(h.now), o.Retry).Time()
	fence := h.must(&ClaimOccurrence{OccurrenceID: o.ID(), Attempt: o.Attempt + 1, Node: n}).Revision
	if how != 'c' {
		h.must(&StartOccurrence{o.ID(), fence, n})
	}

	if how == 'c' || how == 'l' {
		h.now = h.now.Add(LeaseLost + LeaseGrace)
		h.must(&LoseOccurrence{OccurrenceID: o.ID(), Fence: fence})
		return
	}
	h.must(&FinishOccurrence{OccurrenceID: o.ID(), Fence: fence, Node: n, Unsent: how == 'u'})
}

func TestOnlyUnsentCallsGetMoreAttemptsThanTheirTask(t *testing.T) {
	for failures, attempts := range map[string]int{
		"s": 1, "l": 1, "uuu": 1, "us": 1, "ul": 1, "ucucu": 1, "ucs": 1, "ss": 2, "sus": 2, "uuuuu": 5,
	} {
		h := newHistory(t, LevelRetries)
		task := hourlyTask()
		task.Attempts = attempts
		h.must(&PutTask{Task: task})
		h.must(&RequestRun{Task: task.Name})

		for i, how := range failures {
			h.failAttempt(task.Name, how)
			hasEnded, isLast := len(h.f.View().OpenOf(task.Name)) == 0, i == len(failures)-1
			if hasEnded != isLast {
				t.Fatalf("with %d attempts, after the failures %s: ended = %t, want %t", attempts, failures[:i+1], hasEnded, isLast)
			}
		}
	}
}

func TestRetryDelaySpacesAttemptsEvenIfTheClockIsSet(t *testing.T) {
	for delay, want := range map[time.Duration][]time.Duration{
		0:         {2 * time.Second, 4 * time.Second, 8 * time.Second},
		time.Hour: {time.Hour, time.Hour, time.Hour},
	} {
		h := newHistory(t, LevelRetries)
		task := hourlyTask()
		task.Attempts, task.RetryDelay = 4, delay
		h.must(&PutTask{Task: task})
		h.must(&RequestRun{Task: task.Name})

		var got []time.Duration
		for _, how := range "sls" {
			h.failAttempt(task.Name, how)
			later := h.now.Add(48 * time.Hour)
			h.must(&SetClock{To: StampOf(later)})
			h.now = later
			got = append(got, h.f.View().OpenOf(task.Name)[0].Retry.Time().Sub(h.f.View().At()).Round(time.Second))
		}
		if !slices.Equal(got, want) {
			t.Errorf("with the retry delay %s, the pauses are %v, want %v", delay, got, want)
		}
	}
}
