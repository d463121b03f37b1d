package stats

import (
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

func TestApplicationKeepsItsOwnResponsesForADay(t *testing.T) {
	k, began := NewKeeper(Config{}), time.Date(2027, 3, 16, 8, 0, 0, 0, time.UTC)
	a := k.cfg.Applications
	a.Record("wiki", time.Millisecond, false)
	a.Record("wiki", time.Second, true)
	a.Record("shop", time.Millisecond, false)
	for i := range 2 {
		a.endMinute(minuteOf(began) + int64(i))
		k.Own.Put(began.Add(time.Duration(i)*time.Minute), Values{})
	}
	got := k.OfApplication("wiki", began.Add(-time.Minute), began.Add(2*time.Minute), time.Minute)
	if !slices.Equal(got.Requests, []int{api.Unknown, 2, 0}) || !slices.Equal(got.Failures, []int{api.Unknown, 1, 0}) ||
		got.AnswerP95[1] < 900 || got.Sessions[1] != api.Unknown {
		t.Errorf("OfApplication = %+v, want a gap before the start, 2 requests with 1 slow failure, and an idle minute", got)
	}
	if a.endMinute(minuteOf(began) + minutes); len(a.all()) > 0 {
		t.Errorf("after an idle day, %d applications are kept, want none", len(a.all()))
	}
}

func TestDoorsAreAddedOnTheSameTimeAxis(t *testing.T) {
	from, step := time.Date(2027, 3, 16, 8, 0, 0, 0, time.UTC), api.Duration(10*time.Minute)
	own := api.Figures{From: from, Step: step, Requests: []int{api.Unknown, 1, 1}, AnswerP95: []int{api.Unknown, 5, 50}}
	got := AddDoors(own, []api.Figures{
		{From: from.Add(-time.Minute), Step: step, Requests: []int{2, 2, api.Unknown}, AnswerP95: []int{9, 9, 9}},
		{From: from.Add(19 * time.Minute), Step: step, Requests: []int{10, 10}},
	})
	if !slices.Equal(got.Requests, []int{2, 3, 11}) || !slices.Equal(got.AnswerP95, []int{9, 9, 50}) || own.Requests[1] != 1 {
		t.Errorf("AddDoors = %v and %v, own is %v; want [2 3 11], [9 9 50] and own unchanged", got.Requests, got.AnswerP95, own.Requests)
	}
}
