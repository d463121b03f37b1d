//go:build linux

package growth

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// The size of a large cluster.
const (
	sessions     = 2000 // two for each seat
	files        = 2000
	finishedRuns = 5000
	documents    = 500
	applications = 6
	objects      = 100 // each of grants, rules, users and chained tasks

	spare   = 2 // places under each limit on objects that stay free for the small changes
	workers = 64
)

// site is one agent with data. The names of its objects end in numbers from 0.
type site struct {
	*report.Run
	scale int
	dir   string
	agent *cluster.Agent

	hook   *httptest.Server         // what the tasks call, each at its name
	called map[string]chan struct{} // for the tasks whose calls are awaited
}

// withSite calls f with a site of scale times the size of a large cluster.
func withSite(ctx context.Context, r *report.Run, scale int, f func(*site) error) (err error) {
	s := &site{Run: r, scale: scale}
	if s.dir, err = report.Directory("usher-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()

	s.called = map[string]chan struct{}{s.lastTask(): make(chan struct{}, 1)}
	for w := range workers {
		s.called[fmt.Sprint("other", w)] = make(chan struct{}, 1)
	}
	s.hook = httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case s.called[r.URL.Path[1:]] <- struct{}{}:
		default:
		}
	}))
	defer s.hook.Close()

	err = errors.Join(s.writeFiles("documents", "doc%d.csv", documents), s.writeFiles("files", "file%d.txt", files),
		os.WriteFile(filepath.Join(s.dir, "secret"), []byte("long enough for a password"), 0o600))
	if err != nil {
		return err
	}
	c, err := cluster.Open(ctx, cluster.Config{
		Binary: r.Binary, Dir: s.dir, Nodes: 1, Engines: []string{"builtin"}, Libraries: true,
		Flags: []string{"--documents", filepath.Join(s.dir, "documents")},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	s.agent = c.Agents[0]

	if err := c.KnowUsers(ctx, "made for a measurement\nNUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1000000\n"); err != nil {
		return err
	}
	for _, step := range []struct {
		what string
		fill func(context.Context) error
	}{{"the configuration", s.configure}, {"files", s.upload}, {"runs", s.runTasks}, {"sessions", s.visit}} {
		s.Say("size %d: adding %s", scale, step.what)
		if err := step.fill(ctx); err != nil {
			return fmt.Errorf("add %s: %w", step.what, err)
		}
	}
	return f(s)
}

func (s *site) writeFiles(folder, pattern string, n int) error {
	dir := filepath.Join(s.dir, folder)
	err := os.Mkdir(dir, 0o700)
	for i := 0; i < n*s.scale && err == nil; i++ {
		err = os.WriteFile(filepath.Join(dir, fmt.Sprintf(pattern, i)), fmt.Appendf(nil, "region,revenue\nnorth,%d\n", i), 0o600)
	}
	return err
}

// usher runs a command whose arguments are separated by spaces, and returns its output. A tab stands for a space within an argument.
func (s *site) usher(ctx context.Context, line string) (string, error) {
	var args []string
	for word := range strings.SplitSeq(strings.TrimSpace(line), " ") {
		args = append(args, strings.ReplaceAll(word, "\t", " "))
	}

	a, err := s.agent.Usher(ctx, args...)
	if err == nil && a.Status != 0 {
		err = fmt.Errorf("usher %s: exit code %d: %s", line, a.Status, a.Err)
	}
	return a.Out, err
}

// clusterFile returns the site's configuration.
func (s *site) clusterFile() string {
	var b strings.Builder
	section := func(name string, n int, entry func(i int) string) {
		b.WriteString(name + ":\n")
		for i := range n {
			b.WriteString("  " + entry(i) + "\n")
		}
	}
	apps, each := applications*s.scale, objects*s.scale-spare

	b.WriteString("settings: {session.idle_timeout: 12h, scheduler.parallel: 64}\n")
	b.WriteString("libraries: {library0: {}}\nproviders: {provider0: {kind: local}}\n")
	section("applications", apps, func(i int) string {
		return fmt.Sprintf("app%d: {hosts: app%[1]d.example, engines: engine%[1]d, seats: true}", i)
	})
	section("grants", each, func(i int) string {
		return fmt.Sprintf("grant%d: {application: app%d, document: doc%[1]d, to: [user:user%[1]d, group:group%d]}", i, i%apps, i%20)
	})
	section("rules", each, func(i int) string {
		return fmt.Sprintf(`rule%d: {resource: "app%d:doc%[1]d", condition: 'user.name != "user%[1]d"', priority: %[1]d}`, i, i%apps)
	})
	section("catalogue", documents*s.scale, func(i int) string { return fmt.Sprintf("doc%d: {title: Document %[1]d}", i) })
	section("tasks", workers+objects*s.scale, func(i int) string {
		name, trigger := fmt.Sprint("other", i), "cron: 0 0 29 2 *"
		if i >= workers {
			name = fmt.Sprint("task", i-workers)
		}
		if i > workers {
			trigger = fmt.Sprintf("triggers: [after task%d]", i-workers-1)
		}
		return fmt.Sprintf("%s: {%s, overlap: queue-one, http: {method: GET, url: %q}}", name, trigger, s.hook.URL+"/"+name)
	})
	return b.String()
}

func (s *site) configure(ctx context.Context) error {
	name := filepath.Join(s.dir, "cluster.yaml")
	if err := os.WriteFile(name, []byte(s.clusterFile()), 0o600); err != nil {
		return err
	}

	// Users come first, because each would be checked against all grants and rules.
	for i := range objects*s.scale - spare {
		if _, err := s.usher(ctx, s.addUser(i)); err != nil {
			return err
		}
	}
	_, err := s.usher(ctx, "--timeout 10m cluster apply --yes --widen "+name)
	return err
}

func (s *site) addUser(i int) string {
	return fmt.Sprintf("user add user%d --group group%d --password-file %s", i, i%20, filepath.Join(s.dir, "secret"))
}

func (s *site) upload(ctx context.Context) error {
	_, err := s.usher(ctx, "file put --in-parts "+filepath.Join(s.dir, "files")+" library0/folder0")
	return err
}

// runTasks runs the chain once. The other runs come from tasks beside it, which can run in parallel.
func (s *site) runTasks(ctx context.Context) error {
	runAndAwait := func(task, last string) error {
		if _, err := s.agent.Client.RunTask(ctx, task); err != nil {
			return err
		}
		select {
		case <-s.called[last]:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	var all sync.WaitGroup
	errs := make([]error, workers+1)
	all.Go(func() { errs[workers] = runAndAwait("task0", s.lastTask()) })
	for w := range workers {
		all.Go(func() {
			task := fmt.Sprint("other", w)
			for i := 0; i < (finishedRuns-objects)*s.scale/workers && errs[w] == nil; i++ {
				errs[w] = runAndAwait(task, task)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (s *site) lastTask() string { return fmt.Sprint("task", objects*s.scale-1) }

// visit opens the sessions. Each makes a second request, without which it would soon expire.
func (s *site) visit(ctx context.Context) error {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: workers}, Timeout: time.Minute}
	defer client.CloseIdleConnections()

	var next atomic.Int64
	var all sync.WaitGroup
	errs := make([]error, workers)
	for w := range workers {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < sessions*s.scale && errs[w] == nil; i = int(next.Add(1)) - 1 {
				errs[w] = s.openSession(ctx, client, i)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (s *site) openSession(ctx context.Context, client *http.Client, i int) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://%s/doc/doc%d", s.agent.Door, i%(documents*s.scale)), http.NoBody)
	if err != nil {
		return err
	}
	r.Header.Set("X-Forwarded-User", fmt.Sprint("user", i/2))

	for range 2 {
		resp, err := client.Do(r)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(resp.Body)
		if err = errors.Join(err, resp.Body.Close()); err != nil || resp.StatusCode != http.StatusOK {
			return errors.Join(err, fmt.Errorf("session %d: %s: %.200s", i, resp.Status, body))
		}
		for _, c := range resp.Cookies() {
			r.AddCookie(c)
		}
	}
	return nil
}
