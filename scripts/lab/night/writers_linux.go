package night

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/world"
)

const (
	writePace    = 60 * time.Millisecond
	writePatient = 2 * time.Second
	byHand       = "by-hand" // the task that the writers run manually
	firstKey     = 3         // index of the ledger's first setting; the load uses the earlier ones
)

// writers fill the ledger. Each writer writes its own objects sequentially, and stays with one node until a write fails.
type writers struct {
	nodes  []*world.Node
	tokens bool // if set, the writers create only API tokens
	quit   chan struct{}
	once   sync.Once
	wg     sync.WaitGroup

	mu    sync.Mutex
	tries []try
}

func openWriters(ctx context.Context, nodes []*world.Node) (*writers, error) {
	w := &writers{nodes: nodes, quit: make(chan struct{})}
	if _, err := nodes[0].Client.PutTask(ctx, byHand, specOf(0)); err != nil {
		return nil, fmt.Errorf("make task %s: %w", byHand, err)
	}
	for i := range min(len(nodes), cluster.Keys-firstKey) {
		w.wg.Go(func() { w.write(i) })
	}
	return w, nil
}

// specOf returns a task definition that is unique to n, and never due during the rehearsal.
func specOf(n int) api.TaskSpec {
	return api.TaskSpec{
		Document: world.Document, Every: api.Duration(time.Duration(24+n) * time.Hour),
		Start: time.Now().AddDate(1, 0, 0).Truncate(time.Hour),
	}
}

func (w *writers) stop() {
	w.once.Do(func() { close(w.quit) })
	w.wg.Wait()
}

// onlyTokens restricts the writers to API tokens, and waits until all other writes have finished or timed out.
func (w *writers) onlyTokens() {
	w.mu.Lock()
	w.tokens = true
	w.mu.Unlock()
	time.Sleep(writePatient + writePace)
}

func (w *writers) all() []try {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]try(nil), w.tries...)
}

func (w *writers) write(id int) {
	at := id
	for n := 1; ; n++ {
		select {
		case <-w.quit:
			return
		case <-time.After(writePace):
		}
		t := w.tryOnce(w.nodes[at%len(w.nodes)], id, n)
		if !t.OK {
			at++
		}
		w.add(t)
	}
}

// add records a write in the ledger.
func (w *writers) add(t try) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tries = append(w.tries, t)
}

// tryOnce makes the n-th write of writer id, cycling through the kinds of object.
func (w *writers) tryOnce(node *world.Node, id, n int) try {
	ctx, cancel := context.WithTimeout(context.Background(), writePatient)
	defer cancel()
	w.mu.Lock()
	kinds := []kind{aSetting, aTask, aToken, aRun}
	if w.tokens {
		kinds = []kind{aToken}
	}
	w.mu.Unlock()
	t := try{Kind: kinds[n%len(kinds)], Name: fmt.Sprintf("w%d-%d", id, n), Begin: time.Now()}
	var err error
	switch t.Kind {
	case aSetting:
		k := firstKey + id
		t.Name, t.Value = cluster.Setting(k), cluster.Value(k, int64(n))
		var s api.Setting
		s, err = node.Client.SetSetting(ctx, t.Name, t.Value)
		t.Revision = s.Modified
	case aTask:
		spec := specOf(id*10_000 + n)
		t.Value = spec.Every.String()
		var row api.Task
		row, err = node.Client.PutTask(ctx, t.Name, spec, api.IfAbsent())
		t.Revision = row.Modified
	case aToken:
		t.Value = "viewer"
		var row api.NewToken
		row, err = node.Client.CreateToken(ctx, api.TokenSpec{Name: t.Name, Role: t.Value})
		t.Revision, t.Secret = row.Created, row.Secret
	case aRun:
		t.Value = "manual"
		var row api.Occurrence
		row, err = node.Client.RunTask(ctx, byHand)
		t.Name, t.Revision = row.ID, row.Created
	}
	t.End, t.OK = time.Now(), err == nil
	return t
}
