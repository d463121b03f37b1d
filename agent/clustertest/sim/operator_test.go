package sim

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// settings returns the keys that operators write, each time with a unique value.
func settings() []string { return []string{"door.max_body_bytes", "engine.max_sessions"} }

// leastValue is high enough that the written limits never take effect.
const leastValue = 100_000

// operate reads and writes settings through random nodes until ctx ends.
func (f *clusterRun) operate(ctx context.Context, i int) {
	rng := randomFor(f.seed, fmt.Sprintf("operator %d", i))
	for pause(ctx, time.Duration(rng.Int64N(int64(time.Second)))) {
		at, what, key := rng.IntN(len(f.nodes)), rng.IntN(100), settings()[rng.IntN(len(settings()))]
		switch {
		case f.agents[at].Load() == nil:
		case what < 60:
			f.write(rng, i, at, key)
		default:
			f.read(i, at, key)
		}
	}
}

func (f *clusterRun) write(rng *rand.Rand, client, at int, key string) {
	n := leastValue + f.writes.Add(1)
	o := op{client: client, node: f.nodes[at].Name, kind: opWrite, key: key, start: f.history.tick(), outcome: never}
	binary.BigEndian.PutUint64(o.id[:], n)
	f.wanted.Store(o.id, strconv.FormatUint(n, 10))
	opts := []api.Option{api.Idempotent(fmt.Sprintf("w%d", n))}
	if rng.IntN(3) == 0 { // make the write conditional on the setting's current etag
		if s, err := f.apis[at].Setting(context.Background(), key, api.Stale()); err == nil && s.Etag != "" {
			opts = append(opts, api.IfMatch(s.Etag))
		}
	}
	for range tries {
		agent := f.agents[at].Load()
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_, err := f.apis[at].SetSetting(ctx, key, strconv.FormatUint(n, 10), opts...)
		cancel()
		if o.recordAPIResult(err); o.outcome != acked {
			f.log("%s (%d): %v", o, n, err)
		}
		f.failIfInternal(o, err)
		if agent == nil || agent != f.agents[at].Load() {
			o.outcome = unknown // the agent has crashed, so its response does not count
		}
		if o.outcome != unknown {
			break
		}
		at = rng.IntN(len(f.nodes))
	}
	o.end = f.history.tick()
	f.history.add(o)
}

// failIfInternal reports an internal error as a violation.
func (f *clusterRun) failIfInternal(o op, err error) {
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeInternal {
		f.fail("%s: %v", o, err)
	}
}

// recordAPIResult records the outcome of an API call.
func (o *op) recordAPIResult(err error) {
	var p *api.Problem
	switch {
	case err == nil:
		o.outcome = acked
	case !errors.As(err, &p):
		o.outcome = unknown
	case p.Code == api.CodePrecondition || p.Code == api.CodeConflict:
		o.outcome = refused
	case p.Code == api.CodeBehind: // the write is committed, but this node has not applied it yet
		o.outcome = acked
		// Unlike no_quorum, busy proves that the write was not applied, so the outcome stays never.
	case p.Code == api.CodeBusy && o.outcome == never:
	default:
		o.outcome = unknown
	}
}

func (f *clusterRun) read(client, at int, key string) {
	agent := f.agents[at].Load()
	o := op{client: client, node: f.nodes[at].Name, kind: opRead, key: key, start: f.history.tick(), outcome: never}
	ctx, cancel := context.WithTimeout(context.Background(), readLimit)
	defer cancel()
	s, err := f.apis[at].Setting(ctx, key)
	f.failIfInternal(o, err)
	if err == nil && !s.Stale && agent != nil && agent == f.agents[at].Load() {
		o.outcome, o.revision, o.rows = acked, s.Revision, []row{{s.Modified, s.Value}}
	}
	o.end = f.history.tick()
	f.history.add(o)
}

// verifyWrites compares the operators' results with the audit log, which has a row for each write.
func (f *clusterRun) verifyWrites(v fsm.View) (faults []string) {
	rows := map[string][]row{}         // by key
	revisions := map[string][]uint64{} // by key and value
	for a := range v.Audit(0) {
		if a.Code == "" {
			rows[a.Target] = append(rows[a.Target], row{a.Revision, a.Detail})
			revisions[a.Target+" "+a.Detail] = append(revisions[a.Target+" "+a.Detail], a.Revision)
		}
	}
	ops := f.history.ops
	for i := range ops {
		o := &ops[i]
		if o.kind == opRead {
			if o.outcome == acked && o.rows[0] != lastRow(rows[o.key], o.revision, o.rows[0]) {
				faults = append(faults,
					fmt.Sprintf("%s: shows %+v, the journal has %+v", o, o.rows[0], lastRow(rows[o.key], o.revision, o.rows[0])))
			}
			continue
		}
		value, _ := f.wanted.Load(o.id)
		at := revisions[o.key+" "+value.(string)]
		switch {
		case len(at) > 1:
			faults = append(faults, fmt.Sprintf("%s: was applied at revisions %v", o, at))
		case o.outcome == acked && len(at) == 0:
			faults = append(faults, fmt.Sprintf("%s: an acknowledged write is lost", o))
		case (o.outcome == never || o.outcome == refused) && len(at) > 0:
			faults = append(faults, fmt.Sprintf("%s: was applied at revision %d (%s)", o, at[0], value))
		case o.outcome == acked:
			o.revision = at[0]
		}
	}
	return append(faults, realTime(ops)...)
}

// lastRow returns a setting's row at a revision. Before the first write, it has the default, which is taken from read.
func lastRow(all []row, rev uint64, read row) row {
	last := row{0, read.value}
	for _, r := range all {
		if r.modified <= rev {
			last = r
		}
	}
	return last
}
