//go:build linux

package abuse

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// honestTask configures the honest users' process.
type honestTask struct {
	Address string
	Cert    string // path of the certificate; empty for no TLS
	Users   int
	Rate    float64
}

// patience is the timeout of a request.
const patience = 10 * time.Second

// runHonest runs the honest users until in is closed. For each line read from in, it prints as JSON the latencies of the requests
// that were due since the previous line.
func runHonest(text string, in io.Reader, out io.Writer) error {
	var t honestTask
	if err := json.Unmarshal([]byte(text), &t); err != nil {
		return fmt.Errorf("read the task: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var users []*user
	for i := range t.Users {
		u, err := newUser(ctx, t, i)
		if err != nil {
			return fmt.Errorf("user %d: %w", i, err)
		}
		users = append(users, u)
	}
	began := time.Now()
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	for i, u := range users {
		running.Go(func() { u.run(ctx, began, func(n int) time.Duration { return due(n, i, t.Users, t.Rate) }) })
	}
	lines, from := bufio.NewScanner(in), time.Duration(0)
	for lines.Scan() {
		to := time.Since(began)
		l, err := collect(ctx, users, from, to)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(out).Encode(l); err != nil {
			return fmt.Errorf("print the latencies: %w", err)
		}
		from = to
	}
	return lines.Err()
}

// collect waits for the requests that were due between from and to, and returns their latencies.
func collect(ctx context.Context, users []*user, from, to time.Duration) (latencies, error) {
	err := cluster.Until(ctx, 6*patience, "the requests that were due are done", func(context.Context) error {
		for _, u := range users {
			if time.Duration(u.at.Load()) < to {
				return errors.New("requests are still pending")
			}
		}
		return nil
	})
	if err != nil {
		return latencies{}, err
	}
	var all []sample
	for _, u := range users {
		all = append(all, u.samplesBefore(to)...)
	}
	return within(all, from, to), nil
}

// user is an honest user with one connection and one session.
type user struct {
	client *http.Client
	url    string
	at     atomic.Int64 // due time of the current or next request, relative to the start

	mu      sync.Mutex
	samples []sample
}

// newUser creates a user and opens its session.
func newUser(ctx context.Context, t honestTask, i int) (*user, error) {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return nil, err
	}
	way := &http.Transport{MaxConnsPerHost: 1, MaxIdleConnsPerHost: 1, Protocols: new(http.Protocols)}
	way.Protocols.SetHTTP1(t.Cert == "" || i%2 == 0) // with TLS, half of the users speak HTTP/2
	way.Protocols.SetHTTP2(t.Cert != "" && i%2 == 1)
	scheme := "http"
	if t.Cert != "" {
		scheme = "https"
		if way.TLSClientConfig, err = cluster.Trusting(t.Cert); err != nil {
			return nil, err
		}
	}
	u := &user{
		client: &http.Client{Jar: jar, Transport: way, Timeout: patience},
		url:    scheme + "://" + t.Address + "/doc/sales/api/query?limit=5",
	}
	// Retry, because a newly started agent does not know yet that its engine is healthy.
	return u, cluster.Until(ctx, patience, "the door answers", func(ctx context.Context) error {
		_, err := u.ask(ctx)
		return err
	})
}

func (u *user) run(ctx context.Context, began time.Time, due func(n int) time.Duration) {
	defer u.client.CloseIdleConnections()
	for n := 0; ; n++ {
		at := due(n)
		u.at.Store(int64(at))
		if wait := time.Until(began.Add(at)); wait > 0 && cadence.Sleep(ctx, wait) != nil {
			return
		}
		s := sample{due: at}
		lost, err := u.ask(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			s.fail = err.Error()
		case lost:
			s.fail = "the session was lost"
		}
		s.took = time.Since(began) - at
		u.mu.Lock()
		u.samples = append(u.samples, s)
		u.mu.Unlock()
	}
}

// ask sends one request and reports whether it opened a new session.
func (u *user) ask(ctx context.Context) (opened bool, err error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, u.url, nil)
	if err != nil {
		return false, err
	}
	resp, err := u.client.Do(r)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return false, err
	}
	if resp.StatusCode != http.StatusOK {
		return false, fmt.Errorf("answered %s", resp.Status)
	}
	for _, c := range resp.Cookies() {
		opened = opened || strings.HasSuffix(c.Name, "usher")
	}
	return opened, nil
}

// samplesBefore removes and returns the samples that were due before to.
func (u *user) samplesBefore(to time.Duration) []sample {
	u.mu.Lock()
	defer u.mu.Unlock()
	n := 0
	for n < len(u.samples) && u.samples[n].due < to {
		n++
	}
	out := u.samples[:n:n]
	u.samples = u.samples[n:]
	return out
}

// sample is one honest request.
type sample struct {
	due  time.Duration // relative to the start
	took time.Duration // measured from the due time
	fail string        // the error; empty on success
}

// latencies summarizes the honest requests of a phase. A failed request's latency is the time until it failed.
type latencies struct {
	Requests int
	Failed   int
	Failure  string // the first error
	P50      time.Duration
	P99      time.Duration
	P999     time.Duration
	Max      time.Duration
}

// within summarizes the samples that were due in the interval [from, to).
func within(all []sample, from, to time.Duration) latencies {
	var l latencies
	var took []time.Duration
	for _, s := range all {
		if s.due < from || s.due >= to {
			continue
		}
		took = append(took, s.took)
		if s.fail == "" {
			continue
		}
		if l.Failed++; l.Failure == "" {
			l.Failure = s.fail
		}
	}
	slices.Sort(took)
	l.Requests = len(took)
	l.P50, l.P99, l.P999 = report.Percentile(took, 0.5), report.Percentile(took, 0.99), report.Percentile(took, 0.999)
	l.Max = report.Percentile(took, 1)
	return l
}

// due returns the time at which a user's nth request is due. The users take turns at even intervals.
func due(n, user, users int, rate float64) time.Duration {
	return time.Duration((float64(n)*float64(users) + float64(user)) / rate * float64(time.Second))
}
