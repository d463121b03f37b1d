package fsm

import (
	"strings"
	"testing"
	"time"
)

func TestParseTriggerNormalizesOrRejectsEachForm(t *testing.T) {
	for text, want := range map[string]string{ // what is printed, or a part of the error
		"cron 30 2 * * 1-5": "cron 30 2 * * 1-5",
		"  cron  @daily  until 2030-01-31T00:00:00+01:00 ":              "cron @daily until 2030-01-30T23:00:00Z",
		"every 90m from 2030-01-01T00:00:00Z off":                       "every 1h30m from 2030-01-01T00:00:00Z off",
		"every 1h from 2030-01-01T00:00:00Z until 2031-01-01T00:00:00Z": "every 1h from 2030-01-01T00:00:00Z until 2031-01-01T00:00:00Z",
		"once 2030-01-31T06:00:00Z":                                     "once 2030-01-31T06:00:00Z",
		"continuous":                                                    "continuous 1s",
		"continuous 5m off":                                             "continuous 5m off",
		"after load":                                                    "after load succeeded",
		"after load any":                                                "after load any",
		"after load failed off":                                         "after load failed off",
		"after off":                                                     "after TASK",
		`after "Sales Reload" failed`:                                   `after "Sales Reload" failed`,
		`all-of "a b" "load" within 2h`:                                 `all-of "a b" load within 2h`,
		`after "load`:                                                   `after "load succeeded`,
		`cron "0 2 * * *"`:                                              `cron 0 2 * * *`,
		"after off succeeded":                                           "after off succeeded",
		"all-of a b within 2h":                                          "all-of a b within 2h",
		"all-of within within within 2h":                                "all-of within within within 2h",
		"external from 2030-01-31T06:00:00.5Z":                          "external from 2030-01-31T06:00:00.5Z",
		"external off":                                                  "external off",

		"":                          "it is empty",
		"off":                       "write cron EXPRESSION",
		"cron":                      "write cron EXPRESSION",
		"sometimes":                 "write cron EXPRESSION",
		"every day":                 `"day" is not a duration`,
		"every -1h":                 `"-1h" is not a duration`,
		"once tomorrow":             `"tomorrow" is not a time`,
		"once 1066-10-14T06:00:00Z": "is not a time",
		"after load often":          `"often": the result must be`,
		"all-of a within 2h":        "write cron EXPRESSION",
		"all-of a b":                "write cron EXPRESSION",
		"external from monday":      `"monday" is not a time`,
		"once 2030-01-31T06:00:00Z from 2029-01-31T06:00:00Z": "write cron EXPRESSION",
	} {
		g, err := ParseTrigger(text)
		if err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("ParseTrigger(%q) = %v, want %q", text, err, want)
			}
			continue
		}
		if got := g.String(); got != want {
			t.Errorf("ParseTrigger(%q) = %q, want %q", text, got, want)
		}
		if err := g.check(); err != nil && !strings.Contains(text, "within within") {
			t.Errorf("check() of the trigger %q = %v, want nil", text, err)
		}
	}
}

func TestParseWindowRequiresAnExpressionAndADuration(t *testing.T) {
	for text, want := range map[string]string{
		"0 22 * * sat for 6h": "0 22 * * sat for 6h",
		"@daily  for 90m":     "@daily for 1h30m",
		"for 6h":              "write EXPRESSION for DURATION",
		"0 22 * * sat":        "write EXPRESSION for DURATION",
		"0 22 * * sat for x":  "not a duration",
	} {
		w, err := ParseWindow(text)
		if err == nil && w.String() != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("ParseWindow(%q) = %q, %v, want %q", text, w, err, want)
		}
	}
	if (Window{"@daily", 32 * 24 * time.Hour}).check() == nil {
		t.Error("check() accepts a window of 32 days, want an error")
	}
}

// FuzzParseTrigger checks that a trigger survives a round trip through String.
func FuzzParseTrigger(f *testing.F) {
	for _, s := range []string{
		"cron * * * * * off", "all-of a b within 1h from 2030-01-01T00:00:00Z", "after a any", `after "a b" any`,
		`after "a" b"`, "continuous 5s until 2030-01-01T00:00:00Z", "once 2030-01-01T00:00:00Z",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		g, err := ParseTrigger(text)
		if err != nil || g.check() != nil {
			return
		}
		again, err := ParseTrigger(g.String())
		if err != nil || again.String() != g.String() {
			t.Errorf("ParseTrigger(%q) = %q, but parsing that gives %q, %v; want the same trigger", text, g.String(), again.String(), err)
		}
	})
}

// Nodes at feature level 5 do not quote task names in audit rows, and this version must produce the same texts.
func TestAuditDoesNotQuoteTaskNamesInTriggers(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(5)
	r.refused(CodeInvalid, &PutTask{Task: Task{
		Name: "t", Document: "d", Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute,
		Triggers: []Trigger{{Kind: TriggerAfter, Tasks: []string{"Sales night"}, On: "lost"}},
	}})

	audit := r.f.View().log.rows
	if got, want := audit[len(audit)-1].Detail, "document d, after Sales night lost"; got != want {
		t.Errorf("the audit has %q, want %q", got, want)
	}
}
