package fsm

import (
	"slices"
)

// maxTrim limits how many occurrences one command evicts at a time after a history limit was lowered.
const maxTrim = 100

// trimHistory evicts the oldest occurrences of a task beyond scheduler.history, and of all tasks beyond
// scheduler.history_total and scheduler.history_age.
func (t *tx) trimHistory(task string) {
	if keep := int(SchedulerHistory.In(viewOf(t.txn))); *t.ended > keep { // otherwise no single task can be over the limit
		ended := slices.DeleteFunc(occurrencesOf(t.txn, task), func(o *Occurrence) bool { return !o.State.Terminal() })
		for i := range min(len(ended)-keep, maxTrim) { // oldest first
			t.evictOccurrence(ended[i])
		}
	}
	over := *t.ended - int(SchedulerHistoryTotal.In(viewOf(t.txn)))
	old := Stamp(0)
	if age := SchedulerHistoryAge.In(viewOf(t.txn)); age > 0 {
		old = t.before(age)
	}
	if over <= 0 && old == 0 {
		return
	}
	most := maxTrim
	if old == 0 {
		most = min(over, maxTrim)
	}
	for i, o := range first(most, scan[*Occurrence](t.txn, tableOccurrences, indexEnded+"_prefix", []byte(nil))) {
		if i >= over && o.Ended >= old {
			break
		}
		t.evictOccurrence(o)
	}
}

// evictOccurrence evicts an occurrence to the archive files. It keeps one that belongs to a spread run still in progress, because the run's
// outcome depends on all of its occurrences.
func (t *tx) evictOccurrence(o *Occurrence) {
	if o.Of != 0 && slices.ContainsFunc(openOf(t.txn, o.Task), func(other *Occurrence) bool { return other.Of == o.Of }) {
		return
	}
	t.del(tableOccurrences, o)
	*t.ended--
	t.evict(Evicted{Occurrence: o})
}
