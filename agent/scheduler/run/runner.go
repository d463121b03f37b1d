// Package run carries out one attempt of a task on this node, and keeps the end of what it prints.
//
//	reload   -- engine.Reload --> the engine reads a document anew --+
//	call     -- Caller.Do ------> GET, POST ... --> status, body ----+--> out, while it arrives
//	program  -- Exec -----------> a group of processes --> output ---+
//
// Calls and programs write what they get to a writer, hold none of it, and end with their context. The
// writer must not block for long, and its errors do not end the work. An [Error] says whether another
// attempt may do better.
package run

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/output"
	"github.com/ushercluster/usher/fsm"
)

// Runner carries out attempts of tasks on this node.
type Runner struct {
	*node.Node
	vault    *vault.Vault
	engines  []*engine.Engine
	programs []Program // sorted by name
	calls    *Caller
	outputs  *output.Store
	turns    sync.Map // by engine and document: a channel that is full during a reload

	// Slots is how many runs this node takes at a time where the cluster does not say: two cores are left for the
	// users of its engines, and for the agent.
	Slots int
}

// Config is what Open needs.
type Config struct {
	Node     *node.Node
	Vault    *vault.Vault
	Engines  []*engine.Engine
	Programs []string // as the configuration has them
	Cores    int
	Calls    *http.Transport // for calls
	Outputs  string          // the directory that keeps what runs print
}

// Open reads the programs that this node offers, and opens the outputs of earlier runs.
func Open(c Config) (*Runner, error) {
	r := &Runner{
		Node: c.Node, vault: c.Vault, engines: c.Engines, calls: NewCaller(c.Calls),
		Slots: min(max(1, c.Cores-2), fsm.MaxSlots),
	}
	var err error
	if r.programs, err = ParsePrograms(c.Programs); err != nil {
		return nil, config.Permanent(fmt.Errorf("programs of the configuration (--program): %w", err))
	}
	for _, p := range r.programs {
		if _, err := exec.LookPath(p.Argv[0]); err != nil { // it may come later
			r.Log.Warn().Err(err).Str("program", p.Name).Msg("program of the configuration cannot be run")
		}
	}
	slices.SortFunc(r.programs, func(a, b Program) int { return strings.Compare(a.Name, b.Name) })
	if r.outputs, err = output.Open(c.Outputs, output.DefaultKeep); err != nil {
		return nil, fmt.Errorf("open outputs of runs: %w", err)
	}
	return r, nil
}

// Programs are the names of those that this node offers, sorted.
func (r *Runner) Programs() []string {
	var out []string
	for _, p := range r.programs {
		out = append(out, p.Name)
	}
	return out
}

// offerRetry is the pause between two attempts of Offer.
const offerRetry = time.Second

// Offer tells the cluster how many runs this node takes, and which programs it has, as soon as all
// servers understand it.
func (r *Runner) Offer(ctx context.Context) error {
	offer := &fsm.OfferWork{ID: r.Self, Slots: r.Slots, Programs: r.Programs()}
	for !r.offered(ctx, offer) {
		select {
		case <-time.After(offerRetry):
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

// offered reports whether the cluster knows the offer, and makes it if it can be made.
func (r *Runner) offered(ctx context.Context, offer *fsm.OfferWork) bool {
	v := r.View()
	n, c := v.Node(r.Self), v.Cluster()
	switch {
	case v.Cached() || n == nil || c == nil || c.FeatureLevel < fsm.KindOfferWork.Level():
		return false
	case n.Slots == offer.Slots && slices.Equal(n.Programs, offer.Programs):
		return true
	}
	_, err := r.Propose(ctx, offer)
	return err == nil
}

// Run carries out one attempt of a task on this node, and keeps the end of what it prints.
func (r *Runner) Run(ctx context.Context, j scheduler.Job) scheduler.Outcome {
	var out io.Writer = io.Discard
	tail, err := r.outputs.Create(j.Fence)
	if err == nil {
		out = tail
	} else {
		r.Log.Warn().Err(err).Str(logs.Task, j.Task).Msg("the output of a run is not kept")
	}
	o := r.carryOut(ctx, j, out)
	if tail == nil {
		return o
	}
	if err := tail.Close(); err != nil {
		r.Log.Warn().Err(err).Str(logs.Task, j.Task).Msg("the output of a run was not kept to its end")
	}
	if o.Output != "" {
		return o
	}
	if page, err := r.outputs.Read(j.Fence, 0); err == nil { // else it printed nothing
		o.Output = string(page.Text[max(0, len(page.Text)-fsm.MaxOutputBytes):])
	}
	return o
}

func (r *Runner) carryOut(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	switch j.Action {
	case fsm.ActionHTTP:
		return r.call(ctx, j, out)
	case fsm.ActionExec:
		return r.program(ctx, j, out)
	}
	return r.reload(ctx, j, out)
}

// maxReload is the longest timeout that the engine API allows. Tasks may have longer ones.
const maxReload = 24 * time.Hour

// reload has an engine of this node read a document again. Reloads of one document take turns, because the engine would
// abort the one with the lower fencing token.
func (r *Runner) reload(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	i := slices.IndexFunc(r.engines, func(e *engine.Engine) bool { return e.Name() == j.Engine })
	if i < 0 {
		return scheduler.Outcome{Err: fmt.Errorf("this node has no engine %q", j.Engine)}
	}
	entry, _ := r.turns.LoadOrStore([2]string{j.Engine, j.Document}, make(chan struct{}, 1))
	turn, _ := entry.(chan struct{})
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return scheduler.Outcome{Err: context.Cause(ctx)}
	}
	values := map[string]string{}
	for _, v := range j.Values {
		values[v.Key] = v.Value
	}
	res, err := r.engines[i].Reload(ctx, engine.ReloadRequest{
		Document: j.Document, Task: j.Task, Occurrence: j.Due, Attempt: j.Attempt, Fence: j.Fence,
		TimeoutSeconds: int(min(j.Timeout, maxReload).Seconds()), Values: values, Progress: out,
	})
	if res.Message != "" {
		_, _ = fmt.Fprintln(out, res.Message) // it says at Close what went wrong
	}
	var refused *engine.ReloadError
	permanent := errors.As(err, &refused) && refused.Permanent && refused.Code != engine.CodeStaleFence // the next attempt has a higher token
	return scheduler.Outcome{Rows: res.Rows, Took: time.Duration(res.DurationMS) * time.Millisecond, Output: res.Message, Err: err, Permanent: permanent}
}

// call sends the call of a task, with its secrets, from this node.
func (r *Runner) call(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	ctx, cancel := withTaskTimeout(ctx, j)
	defer cancel()
	call := callOf(&j.Call)
	call.Body = fillValues(call.Body, j.Values)
	v := r.View()
	for i := range call.Header {
		var err error
		call.Header[i].Value, err = fsm.ExpandSecrets(call.Header[i].Value, func(name string) (string, error) {
			plain, err := r.vault.Secret(v, fsm.TaskSecret(name))
			call.Secrets = append(call.Secrets, string(plain))
			return string(plain), err
		})
		if err != nil {
			return scheduler.Outcome{Err: fmt.Errorf("header %s: %w", call.Header[i].Name, err)}
		}
	}
	return outcomeOf(r.calls.Do(ctx, call, out))
}

// callOf converts the call of a task from its form in the state.
func callOf(c *fsm.Call) Call {
	out := Call{Method: c.Method, URL: c.URL, Body: c.Body, Status: c.Status}
	for _, h := range c.Header {
		out.Header = append(out.Header, Header{Name: h.Key, Value: h.Value})
	}
	return out
}

var valueName = regexp.MustCompile(`\$\{value:[a-z0-9_]*\}`)

// fillValues puts values in place of ${value:NAME}, in the form that they have within a text of JSON; nothing for those that
// nobody gave.
func fillValues(body string, values []fsm.Pair) string {
	return valueName.ReplaceAllStringFunc(body, func(ref string) string {
		for _, v := range values {
			if ref != "${value:"+v.Key+"}" {
				continue
			}
			text, err := json.Marshal(v.Value)
			if err != nil {
				return "" // a string always has a form
			}
			return string(text[1 : len(text)-1]) // without its quotes, and no other
		}
		return ""
	})
}

// program runs the program of a task.
func (r *Runner) program(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	i, ok := slices.BinarySearchFunc(r.programs, j.Program, func(p Program, name string) int { return strings.Compare(p.Name, name) })
	if !ok {
		return scheduler.Outcome{Err: fmt.Errorf("this node offers no program %q", j.Program)}
	}
	ctx, cancel := withTaskTimeout(ctx, j)
	defer cancel()
	env := map[string]string{
		"USHER_TASK": j.Task, "USHER_DUE": j.Due.Format(time.RFC3339Nano),
		"USHER_ATTEMPT": strconv.Itoa(j.Attempt), "USHER_FENCE": strconv.FormatUint(j.Fence, 10),
	}
	if j.Zone != "" {
		env["TZ"] = j.Zone
	}
	for _, v := range j.Values {
		env["USHER_VALUE_"+strings.ToUpper(v.Key)] = v.Value
	}
	return outcomeOf(Exec(ctx, r.programs[i], env, out))
}

// withTaskTimeout limits ctx to the time that a task gives to one attempt. The cause says so.
func withTaskTimeout(ctx context.Context, j scheduler.Job) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, j.Timeout, fmt.Errorf("it took longer than %s, the task's attempt-timeout", api.Duration(j.Timeout)))
}

// outcomeOf is the outcome of a call or a program that ended with err.
func outcomeOf(err error) scheduler.Outcome {
	var e *Error
	return scheduler.Outcome{Err: err, Permanent: errors.As(err, &e) && e.Permanent}
}

// Validate returns the first error in a task that the state itself does not check for.
func Validate(t fsm.Task) error {
	if t.Action == fsm.ActionHTTP {
		err := callOf(&t.Call).Validate()
		if err == nil {
			err = validateSecrets(&t.Call)
		}
		if err != nil {
			return fmt.Errorf("task %s: %w", t.Name, err)
		}
	}
	return scheduler.Validate(t)
}

// validateSecrets refuses names of secrets that would be sent as they stand.
func validateSecrets(c *fsm.Call) error {
	const begins = "${secret:"
	if strings.Contains(c.URL, begins) || strings.Contains(c.Body, begins) {
		return errors.New("secrets can stand in headers alone, not in the URL or the body")
	}
	for _, h := range c.Header {
		rest, _ := fsm.ExpandSecrets(h.Value, func(string) (string, error) { return "", nil })
		if strings.Contains(rest, begins) {
			return fmt.Errorf("header %s: write ${secret:NAME}, the name of a-z, 0-9, '-' and '.'", h.Key)
		}
	}
	return nil
}

// Output reads for the admin API what a run printed here.
func (r *Runner) Output(fence uint64, from int64) (api.OutputPage, error) {
	p, err := r.outputs.Read(fence, from)
	return api.OutputPage{Text: p.Text, From: p.From, Next: p.Next, Done: p.Done}, err
}
