//go:build unix

package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestLostDetectsMissingAcknowledgedWrites(t *testing.T) {
	for name, tc := range map[string]struct {
		writes []Write
		final  Final
		want   string // part of the error
	}{
		"never written":                  {nil, Final{Seq: 99}, ""},
		"the last one":                   {[]Write{{0, 1, 10, 20, 5}, {0, 2, 30, 40, 6}}, Final{2, 6}, ""},
		"the last one is gone":           {[]Write{{0, 1, 10, 20, 0}, {0, 2, 30, 40, 0}}, Final{1, 0}, "although 2 was begun"},
		"two at once: either":            {[]Write{{0, 1, 10, 35, 5}, {0, 2, 30, 40, 5}}, Final{1, 6}, ""},
		"older by its version":           {[]Write{{0, 1, 10, 35, 5}, {0, 2, 30, 40, 6}}, Final{1, 5}, "version 6"},
		"unknown and not done":           {[]Write{{0, 1, 10, 20, 5}, {0, 2, 30, 0, 0}}, Final{1, 5}, ""},
		"unknown and done":               {[]Write{{0, 1, 10, 20, 5}, {0, 2, 30, 0, 0}}, Final{2, 6}, ""},
		"unknown, done late":             {[]Write{{0, 1, 10, 0, 0}, {0, 2, 30, 40, 5}}, Final{1, 6}, ""},
		"unknown over an older version":  {[]Write{{0, 1, 10, 0, 0}, {0, 2, 30, 40, 5}}, Final{1, 4}, "version 5"},
		"what nobody wrote":              {[]Write{{0, 1, 10, 20, 5}}, Final{7, 9}, "nobody wrote"},
		"only unknown and none was done": {[]Write{{0, 1, 10, 0, 0}}, Final{}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			err := Lost(tc.writes, []Final{tc.final})
			switch {
			case tc.want == "" && err != nil:
				t.Errorf("Lost() = %v, want nil", err)
			case tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)):
				t.Errorf("Lost() = %v, want an error with %q", err, tc.want)
			}
		})
	}
}

func TestLostChecksEveryKey(t *testing.T) {
	writes := []Write{{0, 1, 10, 20, 1}, {1, 2, 10, 20, 2}, {1, 3, 30, 40, 3}}
	if err := Lost(writes, []Final{{1, 1}, {3, 3}, {0, 0}}); err != nil {
		t.Errorf("Lost() with all writes present = %v, want nil", err)
	}
	if err := Lost(writes, []Final{{1, 1}, {2, 2}, {0, 0}}); err == nil || !strings.Contains(err.Error(), "key 1") {
		t.Errorf("Lost() = %v, want an error about key 1", err)
	}
}

func TestWrittenValuesSurviveCanonicalization(t *testing.T) {
	for k := range Keys {
		for _, seq := range []int64{1, 999, 1000, 1_000_000, 60_000_000, 100_000_000} {
			v := Value(k, seq)
			got, err := fsm.Canonical(Setting(k), v)
			testkit.OK(t, err)
			back, err := SeqOf(k, got)
			if err != nil || back != seq {
				t.Errorf("%s: SeqOf(%q), the canonical form of %q, = %d, %v, want %d", Setting(k), got, v, back, err, seq)
			}
		}
	}
}

func TestCheckSettingRejectsInconsistentResponses(t *testing.T) {
	const row = `{"etag":"9","created":7,"modified":9,"key":"door.head_timeout","value":"10m0.000001s","source":"cluster"}`
	for name, tc := range map[string]struct {
		answer  Reply
		version uint64
		want    string // part of the error
	}{
		"good":          {Reply{Status: 200, Index: 9, Body: []byte(row)}, 9, ""},
		"never set":     {Reply{Status: 200, Index: 9, Body: []byte(strings.Replace(row, `"modified":9,`, "", 1))}, 0, ""},
		"refused":       {Reply{Status: 503, Index: 9, Body: []byte(`{"code":"no_quorum"}`)}, 0, "no_quorum"},
		"another key":   {Reply{Status: 200, Index: 9, Body: []byte(strings.Replace(row, "head_timeout", "max_body", 1))}, 0, "asked for"},
		"without value": {Reply{Status: 200, Index: 9, Body: []byte(strings.Replace(row, "10m0.000001s", "", 1))}, 0, "lacks"},
		"no revision":   {Reply{Status: 200, Body: []byte(row)}, 0, "lacks"},
		"from ahead":    {Reply{Status: 200, Index: 8, Body: []byte(row)}, 0, "after the revision"},
		"cut off":       {Reply{Status: 200, Index: 9, Body: []byte(row[:55])}, 0, "asked for"},
	} {
		t.Run(name, func(t *testing.T) {
			version, err := CheckSetting(tc.answer, 1)
			if tc.want == "" && (err != nil || version != tc.version) {
				t.Errorf("CheckSetting() = %d, %v, want %d", version, err, tc.version)
			}
			if tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
				t.Errorf("CheckSetting() = %v, want an error with %q", err, tc.want)
			}
		})
	}
	var status *StatusError
	if _, err := CheckSetting(Reply{Status: 503}, 0); !errors.As(err, &status) || status.Status != 503 {
		t.Errorf("CheckSetting(503) = %v, want a StatusError with that status", err)
	}
}

func TestSpanMeasuresOutageAndLongestGap(t *testing.T) {
	for name, tc := range map[string]struct {
		s           Span
		outage, gap time.Duration
	}{
		"responses still in flight": {Span{100, 1000, []int64{101, 103, 600, 602, 700, 800, 900}, 600}, 500, 497},
		"a later gap is no outage":  {Span{100, 1000, []int64{110, 120, 700, 900}, 120}, 20, 580},
		"none came after the loss":  {Span{100, 1000, []int64{150}, 0}, 900, 850},
		"a move without a gap":      {Span{100, 140, []int64{110, 120, 130}, 110}, 10, 10},
	} {
		t.Run(name, func(t *testing.T) {
			if tc.s.Outage() != tc.outage || tc.s.Gap() != tc.gap {
				t.Errorf("Outage(), Gap() = %d, %d, want %d, %d", tc.s.Outage(), tc.s.Gap(), tc.outage, tc.gap)
			}
		})
	}
}
