//go:build linux

package endurance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// How often a round does each thing, apart from the short sessions.
const (
	clientKeys   = 60
	webSockets   = 60
	aborts       = 30  // of downloads, and again of uploads
	unknownNames = 60  // of hosts, and again of documents
	uploads      = 3   // each is a document with a reload task
	rows         = 400 // of a document
)

const crowd = 16 // users at the same time

// round is one busy day. Every name in it is new, because a map whose keys come from users is where growth hides.
type round struct {
	*site
	number int
	admin  *cluster.Agent // the nodes take turns
	doors  []*http.Transport
}

// play runs one round, and returns an error unless every activity succeeds.
func (s *site) play(ctx context.Context, number, sessions int) error {
	r := &round{site: s, number: number, admin: s.Agents[number%nodes]}
	for _, a := range s.Agents {
		t := &http.Transport{TLSClientConfig: s.trust.Clone(), ForceAttemptHTTP2: true, MaxIdleConnsPerHost: crowd,
			DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, a.Door)
			}}
		defer t.CloseIdleConnections()
		r.doors = append(r.doors, t)
	}
	for _, s := range []step{
		{"upload a document", uploads, 1, r.upload},
		{"add an application", 1, 1, r.addApplication},
		{"open a short session", sessions, crowd, r.shortSession},
		{"use a client key", clientKeys, crowd, r.clientKey},
		{"use a WebSocket", webSockets, crowd, r.webSocket},
		{"save the sessions' states", 1, 1, r.awaitStates},
		{"abort a download", aborts, crowd, r.abortDownload},
		{"abort an upload", aborts, 1, r.abortUpload},
		{"request unknown names", unknownNames, crowd, r.unknown},
		{"run a task", uploads + 1, crowd, r.task},
		{"deploy an app", 1, 1, r.deploy},
		{"remove the application", 1, 1, r.removeApplication},
		{"delete the documents", 1, 1, r.deleteDocuments},
		{"move the central node", 1, 1, r.moveCentral},
	} {
		if err := s.run(ctx); err != nil {
			return err
		}
	}
	return nil
}

// step is an activity that some workers repeat a number of times in all.
type step struct {
	name           string
	times, workers int
	do             func(ctx context.Context, i int) error
}

func (s step) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*within)
	defer cancel()
	errs := make([]error, s.workers)
	var all sync.WaitGroup
	for w := range errs {
		all.Go(func() {
			for i := w; i < s.times && errs[w] == nil; i += s.workers {
				if err := s.do(ctx, i); err != nil {
					errs[w] = fmt.Errorf("%s (%d of %d): %w", s.name, i+1, s.times, err)
				}
			}
		})
	}
	all.Wait()
	return cmp.Or(errs...)
}

func (r *round) name(kind string, i int) string { return fmt.Sprintf("%s-%d-%d", kind, r.number, i) }
func (r *round) document(i int) string          { return r.name("document", i%uploads) }
func (r *round) application() string            { return r.name("application", 0) }
func (r *round) host() string                   { return r.application() + ".example" }

// upload publishes a document, and waits until it is in every node's folder.
func (r *round) upload(ctx context.Context, i int) error {
	var text strings.Builder
	text.WriteString("region,customer,revenue\n")
	for row := range rows {
		fmt.Fprintf(&text, "region-%d,%s-%d,%d\n", row%4, r.document(i), row, row)
	}
	file := r.document(i) + ".csv"
	sent, err := r.admin.Client.Upload(ctx, documents, strings.NewReader(text.String()), int64(text.Len()))
	if err != nil {
		return err
	}
	change := []api.FileChange{{Path: file, Content: sent.Content, Size: sent.Size}}
	if _, err := r.admin.Client.ChangeFiles(ctx, documents, change, func(api.FileProgress) {}); err != nil {
		return err
	}
	return r.everywhere(ctx, file+" has arrived", func(_ context.Context, node int) error {
		got, err := os.ReadFile(filepath.Join(r.Agents[node].Libraries(), documents, file))
		if err == nil && string(got) != text.String() {
			err = errors.New("its content differs")
		}
		return err
	})
}

func (r *round) deleteDocuments(ctx context.Context, _ int) error {
	var changes []api.FileChange
	for i := range uploads {
		changes = append(changes, api.FileChange{Path: r.document(i) + ".csv", Delete: true})
	}
	_, err := r.admin.Client.ChangeFiles(ctx, documents, changes, func(api.FileProgress) {})
	for _, library := range []string{documents, "apps"} { // Libraries would keep the deleted files for 30 days.
		_, failed := r.admin.Client.CleanLibrary(ctx, library, api.CleanSpec{})
		err = errors.Join(err, failed)
	}
	if err != nil {
		return err
	}
	return r.everywhere(ctx, "the documents are gone", func(_ context.Context, node int) error {
		left, err := filepath.Glob(filepath.Join(r.Agents[node].Libraries(), documents, "*.csv"))
		if len(left) > 0 {
			return fmt.Errorf("%s remain", left)
		}
		return err
	})
}

// awaitStates waits until a node keeps the states of another's sessions.
func (r *round) awaitStates(ctx context.Context, _ int) error {
	return cluster.Until(ctx, within, "states are saved", func(ctx context.Context) error {
		for _, a := range r.Agents {
			if metrics, err := a.Client.Metrics(ctx); err != nil || cluster.Metric(metrics, "usher_recovery_kept_bytes") > 0 {
				return err
			}
		}
		return pause(ctx, errors.New("no node keeps any"))
	})
}

// addApplication adds an application with a new engine on every node.
func (r *round) addApplication(ctx context.Context, _ int) error {
	spec := api.ApplicationSpec{Hosts: []string{r.host()}, EngineURLs: []string{r.backend.URL}}
	if _, err := r.admin.Client.PutApplication(ctx, r.application(), spec); err != nil {
		return err
	}
	return r.served(ctx, r.host(), "/", http.StatusOK, "backend")
}

func (r *round) removeApplication(ctx context.Context, _ int) error {
	if err := r.admin.Client.RemoveApplication(ctx, r.application()); err != nil {
		return err
	}
	return r.served(ctx, r.host(), "/", http.StatusOK, r.document(0)) // The built-in engine now lists its documents there.
}

// task creates a task, runs it and removes it. There is one that reloads each document, and one that calls a URL.
func (r *round) task(ctx context.Context, i int) error {
	name, c := r.name("task", i), r.admin.Client
	spec := api.TaskSpec{Document: r.document(i), Triggers: []string{"external"}}
	if i == uploads {
		spec.Document, spec.HTTP = "", &api.HTTPCall{URL: r.backend.URL + "/" + name}
	}
	if _, err := c.PutTask(ctx, name, spec); err != nil {
		return err
	}
	run, err := c.RunTask(ctx, name)
	if err != nil {
		return err
	}
	err = cluster.Until(ctx, within, name+" has succeeded", func(ctx context.Context) error {
		now, err := c.Occurrence(ctx, run.ID)
		if err == nil && now.State != "succeeded" {
			err = fmt.Errorf("its state is %s: %s%s", now.State, now.Error, now.Waits)
		}
		return pause(ctx, err)
	})
	return errors.Join(err, c.RemoveTask(ctx, name))
}

// deploy deploys a new version of an app that stays, and an app that it removes again. Static apps need no interpreter.
func (r *round) deploy(ctx context.Context, i int) error {
	dir, passing := filepath.Join(r.dir, "author"), r.name("app", i)
	for _, app := range []string{"lasting", passing} {
		page := app + " in " + r.name("version", i)
		err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "index.html"), []byte(page), 0o600),
			os.WriteFile(filepath.Join(dir, "usher-app.yaml"), []byte("kind: static\n"), 0o600))
		if err = errors.Join(err, usher(ctx, r.admin, "app", "deploy", "--name", app, "--yes", dir)); err != nil {
			return err
		}
		if err := r.served(ctx, appsHost, "/"+app+"/", http.StatusOK, page); err != nil {
			return err
		}
	}
	if err := usher(ctx, r.admin, "app", "remove", "--yes", passing); err != nil {
		return err
	}
	return r.served(ctx, appsHost, "/"+passing+"/", http.StatusNotFound, "")
}

func (r *round) moveCentral(ctx context.Context, _ int) error {
	from, err := r.Leader(ctx)
	if err != nil {
		return err
	}
	to := r.Agents[(from+1)%nodes]
	if _, err := r.admin.Client.MoveCentral(ctx, to.Name); err != nil {
		return err
	}
	_, err = r.Leader(ctx, from)
	return err
}

// everywhere waits until check succeeds for every node.
func (r *round) everywhere(ctx context.Context, what string, check func(ctx context.Context, node int) error) error {
	for node, a := range r.Agents {
		if err := cluster.Until(ctx, within, what+" on "+a.Name, func(ctx context.Context) error { return check(ctx, node) }); err != nil {
			return err
		}
	}
	return nil
}

// served waits until every door responds with a status and a text.
func (r *round) served(ctx context.Context, host, path string, status int, text string) error {
	return r.everywhere(ctx, host+path+" is served", func(ctx context.Context, node int) error {
		return pause(ctx, r.newVisitor(node, host).get(ctx, path, status, text))
	})
}
