package stats

import (
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/ushercluster/usher/agent/api"
)

var ten = time.Date(2030, 1, 2, 10, 0, 0, 0, time.UTC)

// at returns the given number of minutes after 10:00.
func at(minute int) time.Time { return ten.Add(time.Duration(minute) * time.Minute) }

func TestDay(t *testing.T) {
	var d Day
	if size := unsafe.Sizeof(d); size > 72<<10 {
		t.Errorf("a day takes %d bytes", size)
	}
	for m := range 10 {
		if m != 4 { // the agent was down in minute 4
			d.Put(at(m), Values{sessions: int32(m), requests: 10, nodesAlive: int32(3 - m%2)})
		}
	}
	for _, tt := range []struct {
		name                      string
		since, now                time.Time
		step                      time.Duration
		from                      time.Time
		sessions, requests, nodes []int
	}{
		{"minutes", at(3), at(10), 0, at(3), []int{3, -1, 5, 6, 7, 8, 9}, []int{10, -1, 10, 10, 10, 10, 10}, []int{2, -1, 2, 3, 2, 3, 2}},
		{"within a minute", at(6).Add(time.Second), at(10).Add(time.Second), 0, at(7), []int{7, 8, 9}, []int{10, 10, 10}, []int{2, 3, 2}},
		{"steps end with the last minute", at(1), at(10), 4 * time.Minute, at(2), []int{5, 9}, []int{30, 40}, []int{2, 2}},
		{"the last minute is not there yet", at(8), at(11), 0, at(8), []int{8, 9}, []int{10, 10}, []int{3, 2}},
		{"it is gone", at(8), at(15), 0, at(8), []int{8, 9, -1, -1, -1}, []int{10, 10, -1, -1, -1}, []int{3, 2, -1, -1, -1}},
		{"the future", at(20), at(10), 0, at(10), []int{}, []int{}, []int{}},
		{"a day later", time.Time{}, at(24*60 + 9), 12 * time.Hour, at(9 - 2), []int{9, -1}, []int{30, -1}, []int{2, -1}},
	} {
		got := d.Figures(tt.since, tt.now, tt.step)
		if !got.From.Equal(tt.from) || !slices.Equal(got.Sessions, tt.sessions) || !slices.Equal(got.Requests, tt.requests) || !slices.Equal(got.Nodes, tt.nodes) {
			t.Errorf("%s: from %v, %v sessions, %v requests, %v nodes", tt.name, got.From, got.Sessions, got.Requests, got.Nodes)
		}
	}
}

// Another node's statistics fill gaps but replace nothing.
func TestFill(t *testing.T) {
	var other, d Day
	for m := range 6 {
		if m != 1 {
			other.Put(at(m), Values{sessions: 5, nodesAlive: 3})
		}
	}
	d.Put(at(4), Values{sessions: 7, nodesAlive: 1})
	d.Put(at(2-24*60), Values{sessions: 9, nodesAlive: 1}) // yesterday's value occupies today's slot
	d.Fill(other.Figures(at(0), at(6), 0))
	if got := d.Figures(at(0), at(6), 0).Sessions; !slices.Equal(got, []int{5, -1, 5, 5, 7, 5}) {
		t.Errorf("%v sessions", got)
	}
	for _, f := range []api.Figures{
		{Step: api.Duration(time.Minute), Nodes: []int{1}}, {Step: api.Duration(time.Hour), From: at(1), Nodes: []int{1}},
		{Step: api.Duration(time.Minute), From: at(1), Nodes: []int{unknown}},
	} {
		d.Fill(f)
	}
	if got := d.Figures(at(0), at(6), 0).Nodes; !slices.Equal(got, []int{3, -1, 3, 3, 1, 3}) {
		t.Errorf("%v nodes", got)
	}
}
