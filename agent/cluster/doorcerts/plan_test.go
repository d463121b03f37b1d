package doorcerts

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
)

const host = "bi.example"

func hour(n int) fsm.Stamp { return fsm.StampOf(time.Date(2030, 1, 1, n, 0, 0, 0, time.UTC)) }

// Each case changes a certificate or the settings, and checks the certificate's state and the hour of its next order. The
// certificate is valid for one day, like those of many private CAs.
func TestPlanDecidesStateAndNextOrderOfCertificate(t *testing.T) {
	type row = fsm.Certificate
	failed := fsm.Order{Failures: 1, Error: "refused", Retry: hour(20)}
	for _, c := range []struct {
		name      string
		change    func(*Plan, *row)
		now, next int // next is 0 if no order is planned
		state     string
		obsolete  bool
	}{
		{"fresh", func(*Plan, *row) {}, 1, 16, "valid", false},
		{"due", func(*Plan, *row) {}, 17, 17, "valid", false},
		{"overdue", func(*Plan, *row) {}, 19, 19, "expiring", false},
		{"first order", func(_ *Plan, r *row) { r.Leaf = fsm.Leaf{} }, 1, 1, "pending", false},
		{"requested", func(_ *Plan, r *row) { r.Requested = true }, 1, 1, "pending", false},
		{"from staging to production", func(p *Plan, _ *row) { p.issuers[host] = "other" }, 1, 1, "pending", false},
		{"failed", func(_ *Plan, r *row) { r.Order = failed }, 17, 20, "failed", false},
		{"a request failed", func(_ *Plan, r *row) { r.Order, r.Requested = failed, true }, 1, 20, "failed", false},
		{"settings corrected", func(p *Plan, r *row) { r.Order, p.settings = failed, 1 }, 17, 17, "failed", false},
		{"wrong directory undone", func(p *Plan, r *row) { r.Order, p.settings = failed, 1 }, 1, 16, "valid", false},
		{"host removed", func(p *Plan, r *row) { r.Order, p.needed = failed, nil }, 23, 0, "unused", false},
		{"host removed and expired", func(p *Plan, _ *row) { p.needed = nil }, 25, 0, "unused", true},
		{"mistyped host removed", func(p *Plan, r *row) { p.needed, r.Leaf = nil, fsm.Leaf{} }, 1, 0, "unused", true},
		{"ACME off", func(p *Plan, _ *row) { p.issuers = nil }, 25, 0, "expired", false},
		{"an operator's", func(p *Plan, r *row) { p.needed, r.ACME = nil, false }, 25, 0, "expired", false},
	} {
		p := Plan{issuers: map[string]string{host: "ca"}, needed: map[string]bool{host: true}}
		leaf := fsm.Leaf{Hosts: []string{host}, From: hour(0), Renew: hour(16), Until: hour(24), Directory: "ca"}
		r := &row{Name: host, ACME: true, Leaf: leaf}
		p.Rows = []*row{r}
		if c.change(&p, r); p.needed == nil {
			p.issuers = nil
		}
		got, obsolete := p.Describe(r, hour(c.now).Time()), p.obsolete(r, hour(c.now).Time())
		if got.State != c.state || got.NextOrder.Hour() != c.next || obsolete != c.obsolete {
			t.Errorf("%s: state %s, next order at %v, obsolete %t, want %s, hour %d, %t",
				c.name, got.State, got.NextOrder, obsolete, c.state, c.next, c.obsolete)
		}
	}
}

func stored(name string, revision uint64, until int, hosts ...string) *fsm.Certificate {
	return &fsm.Certificate{
		Meta: fsm.Meta{Modified: revision}, Name: name, ACME: name == "acme", Leaf: fsm.Leaf{Hosts: hosts, Until: hour(until)},
	}
}

// An operator adds a certificate with more hosts under a new name, so the old certificate stays in the state. The old one must be
// reported as unused, and raise no expiry warning, only if another certificate has replaced it for all of its hosts.
func TestSupersededCertificateIsUnusedAndRaisesNoWarning(t *testing.T) {
	old := stored("old", 1, 4, host, "wiki.example")
	for _, c := range []struct {
		other     *fsm.Certificate
		now, ends int
		state     string
	}{
		{stored("more hosts", 2, 9, "a.example", host, "wiki.example"), 5, 9, "unused"},
		{stored("shorter life", 2, 3, host, "wiki.example"), 1, 3, "unused"},
		{stored("fewer hosts", 2, 9, host), 5, 4, "expired"},
		{stored("wildcard", 2, 9, "*.example"), 5, 9, "unused"},
		{stored("acme", 2, 9, host, "wiki.example"), 5, 4, "expired"},
		{&fsm.Certificate{Name: "pending", ACME: true}, 1, 4, "expiring"},
	} {
		p, now := Plan{Rows: []*fsm.Certificate{old, c.other}, needed: map[string]bool{"pending": true}}, hour(c.now).Time()
		state, ends, warns := p.Describe(old, now).State, p.Ends(now), p.Expiring(old, now)
		if state != c.state || !ends.Equal(hour(c.ends).Time()) || warns == (state == "unused") {
			t.Errorf("%s: state %s, first expiry %v, warning %t, want %s, hour %d, and a warning only if it is in use",
				c.other.Name, state, ends, warns, c.state, c.ends)
		}
	}
}

func TestCertificateIsChosenByValidityThenSourceThenHostThenAge(t *testing.T) {
	rows := []*fsm.Certificate{
		stored("acme", 4, 8, host), stored("old", 1, 4, host), stored("new", 2, 2, host), stored("wildcard", 3, 6, "*.example"),
	}
	for now, want := range map[int]string{1: "new", 3: "old", 5: "wildcard", 7: "acme", 9: "new"} {
		if got := choose(rows, host, hour(now).Time()); got.Name != want {
			t.Errorf("choose at hour %d = %s, want %s", now, got.Name, want)
		}
	}
	if got := choose(rows, "a.b.example", hour(1).Time()); got != nil {
		t.Errorf("choose(a.b.example) = %s, want none, because a wildcard covers one label", got.Name)
	}
}

func TestOrderRetriesBackOffAndHonorRetryAfter(t *testing.T) {
	now := hour(0).Time()
	for i, c := range [][2]time.Duration{
		{backoff(1, 0, hour(0)), 2 * time.Minute}, {backoff(3, 0, hour(0)), 32 * time.Minute}, {backoff(1000, 0, hour(0)), 6 * time.Hour},
		{backoff(9, hour(4), hour(0)), time.Hour}, {backoff(9, hour(0).Add(time.Second), hour(0)), 2 * time.Minute},
		{retryAfter("600", now), 10 * time.Minute}, {retryAfter("Tue, 01 Jan 2030 03:00:00 GMT", now), 3 * time.Hour},
		{retryAfter("", now), time.Second}, {retryAfter("99999999", now), 24 * time.Hour},
	} {
		if c[0] != c[1] {
			t.Errorf("case %d: delay = %v, want %v", i, c[0], c[1])
		}
	}
}

func TestOrderRetriesStayFrequentAfterCertificateExpires(t *testing.T) {
	for expired, want := range map[time.Duration]time.Duration{
		0: 2 * time.Minute, 8 * time.Minute: 2 * time.Minute, time.Hour: 15 * time.Minute, 1000 * time.Hour: 30 * time.Minute,
	} {
		if got := backoff(50, hour(0), hour(0).Add(expired)); got != want {
			t.Errorf("backoff %v after the expiry = %v, want %v", expired, got, want)
		}
	}
}
