package alerts

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The steps have one character for every ten seconds: w is a warning, c a critical one, m a muted one, e a new event, h a
// hidden warning, and L a new leader that sees nothing yet. In the result, + is a beginning and - an end, each with its step.
func TestAlertsBeginAndEndOnlyForLastingChangesOfAWarning(t *testing.T) {
	for name, c := range map[string]struct{ steps, want string }{
		"blips":           {"w......w......", ""},
		"an episode":      {"www.......", "+1-8"},
		"fast flapping":   {"w.w.w.w.w......", "+2-14"},
		"slow flapping":   {strings.Repeat("ww.......", 50), "+1-7+10"},
		"failover":        {"ww....L....ww", "+1"},
		"ended meanwhile": {"wwL......", "+1-7"},
		"its node fails":  {"wwhhhhhhhhh......", "+1-16"},
		"silenced":        {"mmmwmmmmmmmm......", "+3-17"},
		"escalation":      {"wwcwcwc", "+1+2"},
		"repeated events": {strings.Repeat("e", 1500), "+0+1440"},
	} {
		tr, open, got := tracker{}, map[string]*fsm.Alert{}, ""
		for i, step := range c.steps {
			now, seen := fsm.Stamp(1).Add(time.Duration(i)*10*time.Second), map[string]sighting{}
			if strings.ContainsRune("wcme", step) {
				alert := fsm.Alert{Key: "k", Since: now, Severity: map[rune]string{'c': "critical"}[step]}
				seen["k"] = sighting{Alert: alert, event: step == 'e', muted: step == 'm'}
			} else if step == 'L' {
				tr = tracker{}
			}
			for _, a := range tr.step(now, 10*time.Second, seen, open, func(*fsm.Alert) bool { return step == 'h' }) {
				sign := "+"
				if open["k"] = &a; a.Until != 0 {
					sign = "-"
					clear(open)
				}
				got += sign + strconv.Itoa(i)
			}
		}
		if got != c.want {
			t.Errorf("%s: the tracker reports %s, want %s", name, got, c.want)
		}
	}
}

// The steps have one character for every ten seconds: f is a full application, d one that is down, and m the same while it is muted.
// s is a full one under a silence, and b one that is down under that silence, which does not cover it.
// F and D are those below feature level 16, and L is a new leader. The result lists the steps at which receivers are notified.
func TestOnlyALastingNewCauseRepeatsAnAlert(t *testing.T) {
	full, down := peer.Causes{"outage/a"}, peer.Causes{"outage/a", "down/a"}
	causes := map[rune]peer.Causes{'f': full, 'd': down, 'm': down, 's': full, 'b': down}
	for name, c := range map[string]struct{ steps, want string }{
		"worse":                   {"fffddd", "+1+4"},
		"a quick restart":         {"fffdfff", "+1"},
		"better":                  {"dddfff", "+1"},
		"repeated crashes":        {strings.Repeat("ffffffdddddd", 50), "+1+7"},
		"worse after a long time": {"dd" + strings.Repeat("f", 90) + "dd", "+1+93"},
		"silenced":                {"ffmmmmdd", "+1+6"},
		"a restart in a silence":  {"sssbsss", ""},
		"worse in a silence":      {"sssbbb", "+4"},
		"failover":                {"ffddLdddd", "+1+3"},
		"upgrade":                 {"DDLDDddddd", "+1"},
		"worse after an upgrade":  {"FFLFFffdd", "+1+8"},
	} {
		tr, open, got := tracker{}, map[string]*fsm.Alert{}, ""
		for i, step := range c.steps {
			if step == 'L' {
				tr = tracker{}
				continue
			}

			now := fsm.Stamp(1).Add(time.Duration(i) * 10 * time.Second)
			alert := fsm.Alert{Key: "k", Causes: causes[step]}
			seen := map[string]sighting{"k": {Alert: alert, muted: step == 'm' || step == 's', breaksSilence: step == 'b'}}
			for _, a := range tr.step(now, 10*time.Second, seen, open, nil) {
				if old := open["k"]; old == nil || old.Since != a.Since || a.Until != 0 {
					got += "+" + strconv.Itoa(i)
				}
				open["k"] = &a
			}
		}
		if got != c.want {
			t.Errorf("%s: the tracker reports %s, want %s", name, got, c.want)
		}
	}
}

func TestAlertFromBeforeAnUpgradeGetsOnlyTheCauseThatItNamed(t *testing.T) {
	s := sighting{Alert: fsm.Alert{Text: "no seats", Causes: peer.Causes{peer.CauseSeats}}, namesOneCause: true}
	for told, want := range map[string]bool{"no seats": true, "no engine": false} {
		if got := s.correctsCauses(&fsm.Alert{Text: told}, time.Hour); got != want {
			t.Errorf("an alert that said %q gets the cause seats: %t, want %t", told, got, want)
		}
	}
}

func TestPendingAlertsFollowTheReceiversFilters(t *testing.T) {
	queue := []*fsm.Alert{
		{Began: 1, Ended: 4, Until: 1, Code: "task_failed", Kind: "task", Object: "sales-eu"},
		{Began: 2, Ended: 5, Until: 1, Code: "no_quorum", Kind: "cluster", Severity: "critical", Told: []string{"told"}},
		{Began: 3, Ended: 6, Code: "node_failed", Kind: "node", Object: "n1"},
		{Began: 6, Code: "node_failed", Kind: "node", Object: "n1"},
		{Began: 7, Ended: 8, Until: 1, Told: []string{"told"}, OnlyTold: true},
	}
	for want, r := range map[string]fsm.Receiver{
		"123456": {}, "134568": {Name: "told"}, "456": {Progress: fsm.Progress{Done: 3}}, "6": {Meta: fsm.Meta{Created: 1}},
		"25": {Severity: "critical"}, "1346": {Codes: []string{"*_failed"}}, "14": {Objects: []string{"task/sales-*"}},
		"2356": {Objects: []string{"n?", "cluster"}}, "": {Codes: []string{"task_failed"}, Objects: []string{"n1"}},
	} {
		changes, last := pending(&r, queue)
		got := ""
		for _, c := range changes {
			got += fmt.Sprint(c.position)
		}
		if got != want || last != 8 {
			t.Errorf("pending(%+v) = %s up to %d, want %s up to 8", r, got, last, want)
		}
	}
}

func TestWebhookStatusDeterminesTheNextAttempt(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "u" || password != "p@" || r.Header.Get("Content-Type") != "application/json" {
			t.Errorf("the webhook got the headers %v, want basic authentication and JSON", r.Header)
		}
		status, _ := strconv.Atoi(r.URL.Path[1:])
		w.Header().Set("Location", "/200")
		w.Header().Set("Retry-After", r.URL.RawQuery)
		w.WriteHeader(status)
	}))
	defer server.Close()
	for path, want := range map[string]time.Duration{
		"200": messageGap, "202": messageGap, "302": firstRetry, "404": firstRetry, "413": firstRetry, "429?90": 90 * time.Second,
		"429?99999999999999": maxRetryAfter, "503?-1": firstRetry,
	} {
		var l lane
		address := "http://u:p%40@" + server.Listener.Addr().String() + "/" + path
		l.schedule(time.Time{}, 2, post(t.Context(), server.Client().Transport, "json", address, nil))
		if got := l.next.Sub(time.Time{}); got != want || (l.size == 1) != (path == "413") {
			t.Errorf("%s: next attempt after %v with the size %d, want %v", path, got, l.size, want)
		}
	}
}

func TestTeamsFailureInASuccessfulResponseIsAFailure(t *testing.T) {
	const failed = "Webhook message delivery failed with error: Microsoft Teams endpoint returned HTTP error "
	for _, c := range []struct{ format, body, want string }{
		{"teams", "1", "<nil>"}, {"teams", "", "<nil>"}, {"json", failed + "429", "<nil>"},
		{"teams", failed + "429 with ContextId s3cret", "the webhook responded with 429 Too Many Requests"},
		{"teams", failed + "413", "the webhook responded with 413 Request Entity Too Large"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, c.body) }))
		err := post(t.Context(), server.Client().Transport, c.format, server.URL, nil)
		if server.Close(); fmt.Sprint(err) != c.want {
			t.Errorf("%s: status 200 with the body %q gives %v, want %s", c.format, c.body, err, c.want)
		}
	}
}

func TestBatchSizeShrinksOn413AndRecovers(t *testing.T) {
	var l lane
	waiting, tooLarge := slices.Repeat([]change{{Alert: new(fsm.Alert)}}, 999), &statusError{status: http.StatusRequestEntityTooLarge}
	var got []int
	for _, err := range []error{tooLarge, tooLarge, &statusError{status: http.StatusBadGateway}, nil, nil, nil} {
		l.schedule(time.Time{}, len(l.limit(waiting)), err)
		got = append(got, len(l.limit(waiting)))
	}
	if want := []int{128, 64, 64, 128, 256, 256}; !slices.Equal(got, want) {
		t.Errorf("the messages have the sizes %v, want %v", got, want)
	}
}

func TestWebhookErrorsNeverRevealTheURL(t *testing.T) {
	for _, response := range []string{"POST %s HTTP/1.1", "%s", "HTTP/1.1 200 OK\r\n%s", "HTTP/1.1 200 OK\r\nContent-Length: %s"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			fmt.Fprintf(conn, response+"\r\n\r\n", r.RequestURI)
		}))
		err := post(t.Context(), server.Client().Transport, "json", server.URL+"/s3cret?key=s3cret", nil)
		if server.Close(); err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("the response %q gives the error %v, want one without the URL", response, err)
		}
	}
}

// The table writes each alert as state, severity, code and episode.
func TestBacklogMessageShowsEachAlertsLatestState(t *testing.T) {
	const over = "began critical a 1,ended critical a 1"
	for name, c := range map[string]struct{ alerts, want string }{
		"already over":         {over, "ENDED a"},
		"a relapse":            {over + ",began warning a 2", "WARNING a"},
		"escalated, then over": {"began warning a 0," + over, "ENDED a"},
		"after a flood":        {strings.Repeat(over+",", 30) + "began warning b 2", "WARNING b"},
	} {
		var n api.Notification
		for text := range strings.SplitSeq(c.alerts, ",") {
			f := strings.Fields(text)
			n.Alerts = append(n.Alerts, api.Alert{State: f[0], Episode: f[3], Warning: api.Warning{Severity: f[1], ID: f[2], Code: f[2]}})
		}
		title, chat := summary(n), strings.Join(paragraphs(n, true), "\n")
		if !strings.Contains(title, c.want) || !strings.Contains(chat, c.want) || len(paragraphs(n, false)) != len(n.Alerts) {
			t.Errorf("%s: want %s in the title and the text:\n%s\n%s", name, c.want, title, chat)
		}
	}
}

func TestRedactRemovesTheAddressFromErrors(t *testing.T) {
	for address, text := range map[string]string{
		"https://s3cret.example/x": "lookup s3cret.example", "Ops <S3cret@example.com>": "<s3cret@example.com>",
	} {
		if got := redact(text, address); strings.Contains(got, "s3cret") {
			t.Errorf("redact(%q, %q) = %q, want it without the address", text, address, got)
		}
	}
}

// FuzzChatMessages checks that a flood of warnings with any name stays text, fits the limits, and hides no critical warning.
func FuzzChatMessages(f *testing.F) {
	for _, name := range []string{
		"a", "<!channel> <http://x|y> {{{DATE(x)}} \"\r\n\xff", strings.Repeat("&", 999), strings.Repeat("ü", 999),
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		n := api.Notification{Alerts: slices.Repeat([]api.Alert{{
			State: "began", Warning: api.Warning{Severity: "warning", ID: name, Text: name},
		}}, 99)}
		n.Alerts[98].Warning.Severity, n.Alerts[98].Warning.ID = "critical", "urgent"
		n.Summary = summary(n)
		for format, markup := range map[string]string{"slack": `[^\\]\\u003c|"type":"mrkdwn"`, "teams": `\{\{|"TextBlock"`} {
			b, err := json.Marshal(payload(format, n))
			if err != nil || len(b) > 28_000 && format == "teams" || regexp.MustCompile(markup).Match(b) ||
				!strings.Contains(string(b), "CRITICAL urgent,") || !strings.Contains(string(b), "Not shown") {
				t.Errorf("the %s payload has the error %v and %d bytes, want plain text within the limit that shows the critical alert: %s",
					format, err, len(b), b)
			}
		}
		for i, block := range payload("slack", n).(object)["blocks"].([]object) {
			if text := block["text"].(object)["text"].(string); i >= 50 || len(text) > 3000 || strings.Count(text, "\n") > 1 {
				t.Errorf("Slack block %d is %q, want at most 50 blocks of 3000 bytes and two lines", i, text)
			}
		}
		if got := len(paragraphs(n, false)); got != len(n.Alerts) {
			t.Errorf("the e-mail has %d paragraphs, want %d", got, len(n.Alerts))
		}
	})
}

func TestReceiverAddressesAndFiltersAreValidated(t *testing.T) {
	for _, c := range [][3]string{
		{"", "https://hooks.slack.com/x", "slack"}, {"", "https://a.logic.azure.com:443/x", "teams"},
		{"", "https://u:p@example.com", "json"},
		{"", "https://u@example.com", "json"}, {"slack", "http://chat/x", "slack"},
		{"", "Ops <ops@example.com>", "email"}, {"", "", "teams"},
		{"email", ""}, {"json", "ops@example.com"}, {"", "a@example.com,b@example.com"}, {"", "example.com/x"}, {"xml", "http://x"},
		{"", "http://a/\nhttp://b/"},
		{"", "https://hooks.slack.com/triggers/T/1/x"}, {"slack", "https://hooks.slack.com/workflows/T/1/x"},
		{"json", "https://hooks.slack.com/triggers/T/1/x", "json"}, {"slack", "https://chat.example/triggers/x", "slack"},
	} {
		if got, err := formatOf(c[0], c[1], &fsm.Receiver{Format: "teams"}); got != c[2] || (err != nil) != (got == "") {
			t.Errorf("formatOf(%q, %q) = %q, %v; want %q, or an error if that is empty", c[0], c[1], got, err, c[2])
		}
	}
	for _, s := range []api.ReceiverSpec{
		{Codes: []string{"task-failed"}}, {Severity: "high"}, {Objects: []string{""}}, {Objects: []string{"a,b"}}, {CA: "ca.pem"},
	} {
		if checkSpec(s) == nil {
			t.Errorf("checkSpec(%+v) succeeded, want an error", s)
		}
	}
}

func TestStoredSlackWorkflowStaysValid(t *testing.T) {
	const stored = "https://hooks.slack.com/triggers/T/1/x"
	h := new(Service)
	h.Open = func(string) ([]byte, error) { return []byte(stored), nil }
	for address, want := range map[string]string{"": "slack", stored: "slack", stored + "2": ""} {
		if got, err := h.formatFor("slack", address, &fsm.Receiver{Format: "slack"}); got != want || (err != nil) != (want == "") {
			t.Errorf("formatFor(%q) = %q, %v; want %q, or an error if that is empty", address, got, err, want)
		}
	}
}

func TestEveryWarningCodeIsAValidFilter(t *testing.T) {
	files, _ := filepath.Glob("../../api/*.go")
	found := 0
	for _, file := range files {
		source, _ := os.ReadFile(file)
		for _, m := range regexp.MustCompile(`\bWarn[A-Z]\w+ += "(\w+)"`).FindAllStringSubmatch(string(source), -1) {
			if found++; checkSpec(api.ReceiverSpec{Codes: m[1:]}) != nil {
				t.Errorf("add %s to api.WarningCodes", m[1])
			}
		}
	}
	if found != len(api.WarningCodes()) {
		t.Errorf("found %d codes, want %d", found, len(api.WarningCodes()))
	}
}
