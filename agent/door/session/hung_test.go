package session

import (
	"testing"
	"time"
)

func TestEngineIsHungOnlyAfterItHasIgnoredARequestForTheLimit(t *testing.T) {
	type phase struct {
		seconds int
		saw     signs
	}
	var (
		idle     = signs{}
		awaited  = signs{isAwaited: true}
		busy     = signs{isBusy: true}
		responds = signs{hasResponded: true, isBusy: true}
	)
	for name, tt := range map[string]struct {
		phases       []phase
		asks, isHung bool
	}{
		"idle for long":                         {[]phase{{600, idle}}, false, false},
		"a short wait":                          {[]phase{{9, awaited}, {600, idle}}, false, false},
		"late probes below the limit":           {[]phase{{60, busy}}, true, false},
		"late probes beyond it":                 {[]phase{{61, busy}}, true, true},
		"a response starts the time again":      {[]phase{{60, busy}, {1, responds}, {60, busy}}, true, false},
		"a response ends the verdict":           {[]phase{{600, busy}, {1, responds}}, false, false},
		"a long poll does not shorten the time": {[]phase{{70, awaited}}, true, false},
		"the user has given up":                 {[]phase{{11, awaited}, {60, idle}}, true, true},
		"a restart starts the time again":       {[]phase{{600, busy}, {1, signs{isDead: true}}, {5, busy}}, false, false},
	} {
		var s silence
		now := time.Unix(1e9, 0)
		for _, p := range tt.phases {
			for range p.seconds {
				now = now.Add(time.Second)
				s = s.next(p.saw, now, time.Minute)
			}
		}
		if s.asks != tt.asks || s.isHung != tt.isHung {
			t.Errorf("%s: asks is %t and isHung %t, want %t and %t", name, s.asks, s.isHung, tt.asks, tt.isHung)
		}
	}
}
