package session

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/node/stats"
)

func TestStreamlitsLoadShowsWhileItsUserWaitsUnlessItsScriptsNeverEnd(t *testing.T) {
	// Each letter takes a second: c is a click, m a message that starts no script, f the end of a script, x the end of the WebSocket, and . nothing.
	for script, want := range map[string]struct {
		isBusy  bool
		longest time.Duration
	}{
		"c...f":            {true, 4 * time.Second},
		"cf........c.":     {true, time.Second},
		"cf........c...x":  {true, time.Second},
		"cf.c.......f":     {true, 8 * time.Second},
		"cf.c...f........": {false, 4 * time.Second},
		"cf.c............": {false, time.Second},
		"cf........m...x":  {false, time.Second},
		"c..c..c..c..x":    {false, 0},
	} {
		s := Scripts{Engine: new(LocalEngine)}
		now := int64(time.Hour)
		s.Engine.Work.Read(now)

		busy := 0
		for _, step := range script {
			switch step {
			case 'c':
				s.Replied(now, now, now)
				s.Started(now)
			case 'm':
				s.Replied(now, now, now)
			case 'f':
				s.Finished(now)
			case 'x':
				s.Stop(now)
			}
			now += int64(time.Second)
			busy = s.Engine.Work.Read(now).Busy
		}

		count := s.Engine.Recent.Count()
		if (busy > 350) != want.isBusy || count.Slowest != want.longest || stats.Responses(count).Requests != 0 {
			t.Errorf("%s: the load is %d and the longest wait %s, want %+v and no requests", script, busy, count.Slowest, want)
		}
	}
}
