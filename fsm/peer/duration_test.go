package peer_test

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestParseDurationAcceptsDays(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"90s": 90 * time.Second, "-1h": -time.Hour, "0d": 0, "30d": 720 * time.Hour, "1.5d": 36 * time.Hour,
		"1d12h30m": 36*time.Hour + 30*time.Minute, "106751d": 106751 * 24 * time.Hour,
	} {
		if got, err := peer.ParseDuration(text); got != want || err != nil {
			t.Errorf("ParseDuration(%q) = %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestParseDurationRejectsMalformedDaysAndOverflow(t *testing.T) {
	for _, text := range []string{"", "d", ".d", "-1d", "1d-1h", "1h1d", "1d1d", "1days", "1d2", "1 d", "106752d", "106751d24h"} {
		if got, err := peer.ParseDuration(text); err == nil {
			t.Errorf("ParseDuration(%q) = %v, want an error", text, got)
		}
	}
}
