//go:build linux

package placement

import (
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/scripts/bench/framework"
)

func TestVisitorsDependOnlyOnTheSeed(t *testing.T) {
	of := func(seed int) []visitor { return visitors(becomesSlow, seed, 30*time.Second, time.Minute) }
	if !reflect.DeepEqual(of(1), of(1)) || reflect.DeepEqual(of(1), of(2)) {
		t.Error("visitors() must give the same users for the same seed, and others for another seed")
	}
}

func TestVisitorsOfferTheSameLoadFromTheEndOfTheWarmUp(t *testing.T) {
	const seeds, warmUp, end = 200, 20 * time.Second, 150 * time.Second
	for c, capacity := range map[change]float64{staysEqual: 3, becomesSlow: 2.25, isAdded: 3} {
		for _, at := range []time.Duration{warmUp, end} {
			var busy float64
			for seed := range seeds {
				for _, v := range visitors(c, seed, warmUp, end+c.meanVisit()) {
					if v.arrives <= at && at < v.leaves {
						busy += float64(v.work) / float64(v.work+(minThink+maxThink)/2)
					}
				}
			}

			if load := busy / seeds / capacity; math.Abs(load-0.55) > 0.04 {
				t.Errorf("%s: the load at %s is %.2f, want 0.55", c, at, load)
			}
		}
	}
}

func TestLanesNeedTheFewestRounds(t *testing.T) {
	demands := []demand{{16, 0.25}, {9, 0.75}, {9, 0.25}}
	for limit, want := range map[float64][]int{0.1: {1, 1, 1}, 1.6: {2, 1, 1}, 3.2: {4, 2, 2}, 100: {16, 9, 9}} {
		if got := lanesFor(demands, limit); !slices.Equal(got, want) {
			t.Errorf("lanesFor(limit %v) = %v, want %v", limit, got, want)
		}
	}
}

// outcomeOf returns a trial on a calm machine, with one new user and one wait for each arm.
func outcomeOf(waits ...time.Duration) outcome {
	o := outcome{conditions: conditions{lateness: ms, idle: 0.5}}
	for _, w := range waits {
		o.arms = append(o.arms, tally{waits: []time.Duration{w}, newUsers: 1})
	}
	return o
}

func TestRowsPoolTheSeedsAndShowTheirSpread(t *testing.T) {
	seeds := []outcome{outcomeOf(1000*ms, 900*ms), outcomeOf(4000*ms, 1000*ms), outcomeOf(4000*ms, 2000*ms)}
	seeds[0].arms[judgedArm].add(tally{onChanged: 1, reloads: 5, moves: 4, failures: 2})

	got := realRows(realScenarios()[0], []arm{{label: "leastconn"}, {label: "usher"}}, seeds)
	want := [][]string{
		{"streamlit-slow", "leastconn", "3.00", "4.00", "0 % of 3", "0", "0", "0", "-", "-"},
		{"streamlit-slow", "usher", "1.30", "2.00", "33 % of 3", "5", "4", "2", "0.50", "0.25, 0.50, 0.90"},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("realRows() = %q, want %q", got, want)
	}
}

func TestRealGoalsJudgeOnlyTheFirstBuild(t *testing.T) {
	busy := outcomeOf(time.Second, 500*ms, time.Minute)
	busy.conditions.idle = 0.09

	for _, c := range []struct {
		change change
		trial  outcome
		want   string
	}{
		{becomesSlow, outcomeOf(time.Second, 750*ms, time.Minute), "reached"},
		{becomesSlow, outcomeOf(time.Second, 751*ms, ms), "MISSED"},
		{becomesSlow, outcomeOf(0, 0), "MISSED"},
		{becomesSlow, busy, "skipped"},
		{staysEqual, outcomeOf(time.Second, 1100*ms), "reached"},
		{staysEqual, outcomeOf(time.Second, 1101*ms), "MISSED"},
		{isAdded, outcomeOf(time.Second, time.Minute), ""},
	} {
		var got string
		for _, g := range realGoals(realScenario{change: c.change}, []outcome{c.trial}) {
			got += g.Verdict()
		}
		if got != c.want {
			t.Errorf("%s, %+v: the verdict is %q, want %q", c.change, c.trial, got, c.want)
		}
	}
}

// The mock door moves a user as usher may: it responds to a reload with a short page, and holds that page's request until the old
// WebSocket has closed. Server "a" never finishes an action.
func TestImpatientUserFollowsAShortPageAndRepeatsTheAction(t *testing.T) {
	events := make(chan string, 20)
	oldClosed := make(chan struct{})
	var loads atomic.Int32

	mux := http.NewServeMux()
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		switch loads.Add(1) {
		case 1:
			w.Header().Set("Set-Cookie", "server=a")
		case 2:
			w.Header().Set("Set-Cookie", "server=moving")
			io.WriteString(w, "<script>location.reload()</script>")
		default:
			<-oldClosed
			w.Header().Set("Set-Cookie", "server=b")
		}
		events <- fmt.Sprintf("page [%s] [%s]", r.Header.Get("Cookie"), r.Header.Get("Cache-Control"))
	})
	mux.HandleFunc("/websocket/", func(w http.ResponseWriter, r *http.Request) {
		server := strings.TrimPrefix(r.Header.Get("Cookie"), "server=")
		c, _ := websocket.Accept(w, r, nil)
		defer c.CloseNow()

		for _, question := range []string{"0 0", "1 0.06", ""} {
			_, _, err := c.Read(r.Context())
			if err != nil && server == "a" {
				events <- fmt.Sprintf("close %d", websocket.CloseStatus(err))
				close(oldClosed)
			}
			if question == "0 0" || server == "b" {
				c.Write(r.Context(), websocket.MessageText, fmt.Appendf(nil, `{"values": {"answer": "%s at %s"}}`, question, server))
			}
		}
	})
	door := httptest.NewServer(mux)
	defer door.Close()

	v := &visit{tab: newTab(framework.Shiny{}, door.Listener.Addr().String()), visitor: visitor{patience: ms}}
	defer v.tab.close()
	if _, err := v.await(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	got, err := v.await(t.Context(), 60*ms)
	if want := (tally{reloads: 1, moves: 1}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("await() = %+v, %v, want %+v", got, err, want)
	}

	for _, want := range []string{"page [] []", "page [server=a] [max-age=0]", "close 1001", "page [server=moving] [max-age=0]"} {
		if got := <-events; got != want {
			t.Errorf("the door saw %q, want %q", got, want)
		}
	}
}
