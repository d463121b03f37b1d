// Package run executes one attempt of a task on this node and stores the end of its output.
//
//	reload   -- engine.Reload --> the engine reloads a document -----+
//	call     -- Caller.Do ------> GET, POST ... --> status, body ----+--> streamed to out
//	program  -- Exec -----------> a group of processes --> output ---+
//
// Calls and programs stream their output to a writer without retaining it, and stop when their context ends. The writer must not
// block for long, and its errors are ignored. An [Error] says whether a retry may succeed.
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

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/output"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// Runner executes task attempts on this node.
type Runner struct {
	*node.Node
	vault   *vault.Vault
	calls   *Caller
	outputs *output.Store

	runProgram func(ctx context.Context, name string) error // see Config.RunProgram

	mu       sync.Mutex
	engines  []*engine.Engine
	programs []Program // sorted by name

	// Slots is the number of concurrent reloads on this node, unless scheduler.parallel overrides it. It leaves two cores for the
	// engines' users and the agent.
	Slots int
}

// Config holds the parameters of Open.
type Config struct {
	Node     *node.Node
	Vault    *vault.Vault
	Engines  []*engine.Engine
	Programs []string // unparsed entries; see ParsePrograms
	Cores    int
	Calls    *http.Transport // transport for HTTP tasks
	Outputs  string          // directory for the output of runs

	// RunProgram replaces the processes of programs in tests. It may be nil.
	RunProgram func(ctx context.Context, name string) error
}

// Open reads the programs that this node offers, and opens the outputs of earlier runs.
func Open(c Config) (*Runner, error) {
	r := &Runner{
		Node: c.Node, vault: c.Vault, engines: c.Engines, calls: NewCaller(c.Calls), runProgram: c.RunProgram,
		Slots: min(max(1, c.Cores-2), fsm.MaxSlots),
	}
	var err error
	if r.programs, err = LoadPrograms(c.Programs, r.Log); err != nil {
		return nil, err
	}
	if r.outputs, err = output.Open(c.Outputs, output.DefaultKeep); err != nil {
		return nil, fmt.Errorf("open outputs of runs: %w", err)
	}
	return r, nil
}

// LoadPrograms parses the configured programs and sorts them by name.
func LoadPrograms(list []string, log zerolog.Logger) ([]Program, error) {
	programs, err := ParsePrograms(list)
	if err != nil {
		return nil, config.Permanent(fmt.Errorf("configured programs (--program): %w", err))
	}
	for _, p := range programs {
		if _, err := exec.LookPath(p.Argv[0]); err != nil { // only warn, because it may be installed later
			log.Warn().Err(err).Str("program", p.Name).Msg("configured program is not executable")
		}
	}
	slices.SortFunc(programs, func(a, b Program) int { return strings.Compare(a.Name, b.Name) })
	return programs, nil
}

// UseEngines replaces the engines. Runs in progress are not affected.
func (r *Runner) UseEngines(engines []*engine.Engine) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.engines = engines
}

// UsePrograms replaces the programs, which must come from LoadPrograms. Runs in progress are not affected.
func (r *Runner) UsePrograms(programs []Program) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.programs = programs
}

func (r *Runner) current() ([]*engine.Engine, []Program) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.engines, r.programs
}

// Programs returns the sorted names of the programs that this node offers.
func (r *Runner) Programs() []string {
	var out []string
	_, programs := r.current()
	for _, p := range programs {
		out = append(out, p.Name)
	}
	return out
}

// offerRetry is the pause between two attempts of Offer.
const offerRetry = time.Second

// Offer registers this node's run limit and programs with the cluster, as soon as the cluster's feature level supports that.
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

// offered submits the offer if that is necessary and possible, and reports whether the cluster now has it.
func (r *Runner) offered(ctx context.Context, offer *fsm.OfferWork) bool {
	v := r.View()
	n := v.Node(r.Self)
	switch {
	case v.Cached() || n == nil:
		return false
	case n.Slots == offer.Slots && slices.Equal(n.Programs, offer.Programs):
		return true
	}
	_, err := r.Propose(ctx, offer)
	return err == nil
}

// Run executes one attempt of a task on this node and stores the end of its output.
func (r *Runner) Run(ctx context.Context, j scheduler.Job) scheduler.Outcome {
	var out io.Writer = io.Discard
	tail, err := r.outputs.Create(j.Fence)
	if err == nil {
		out = tail
	} else {
		r.Log.Warn().Err(err).Str(logs.Task, j.Task).Msg("cannot store the output of a run")
	}
	o := r.dispatch(ctx, j, out)
	if tail == nil {
		return o
	}
	if err := tail.Close(); err != nil {
		r.Log.Warn().Err(err).Str(logs.Task, j.Task).Msg("the stored output of a run is incomplete")
	}
	if o.Output != "" || j.App != "" { // Viewers can read the state, but not what an app prints.
		return o
	}
	if page, err := r.outputs.Read(j.Fence, 0); err == nil { // fails if there was no output
		o.Output = string(page.Text[max(0, len(page.Text)-fsm.MaxOutputBytes):])
	}
	return o
}

// Note adds usher's own remarks about an attempt to its stored output, after Run has returned.
func (r *Runner) Note(fence uint64, text string) {
	if err := r.outputs.Append(fence, "usher: "+strings.ReplaceAll(text, "\n", "\nusher: ")+"\n"); err != nil {
		r.Log.Warn().Err(err).Uint64("fence", fence).Msg("the stored output of a run is incomplete")
	}
}

func (r *Runner) dispatch(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	switch j.Action {
	case fsm.ActionHTTP:
		return r.call(ctx, j, out)
	case fsm.ActionExec:
		if r.runProgram != nil {
			return scheduler.Outcome{Err: r.runProgram(ctx, j.Program)}
		}
		return r.program(ctx, j, out)
	}
	if j.App != "" {
		return r.refresh(ctx, j, out)
	}
	return r.reload(ctx, j, out)
}

// MaxReload is the longest timeout that the engine API allows. Tasks may have longer ones.
const MaxReload = 24 * time.Hour

// reload makes a local engine reload a document. The scheduler runs those of one document in turn.
func (r *Runner) reload(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	engines, _ := r.current()
	i := slices.IndexFunc(engines, func(e *engine.Engine) bool { return e.Name() == j.Engine })
	if i < 0 {
		return scheduler.Outcome{Err: fmt.Errorf("this node has no engine %q", j.Engine)}
	}
	values := map[string]string{}
	for _, v := range j.Values {
		values[v.Key] = v.Value
	}
	res, err := engines[i].Reload(ctx, engine.ReloadRequest{
		Document: j.Document, Task: j.Task, Occurrence: j.Due, Attempt: j.Attempt, Fence: j.Fence,
		TimeoutSeconds: int(min(j.Timeout, MaxReload).Seconds()), Values: values, Progress: out,
	})
	if res.Message != "" {
		_, _ = fmt.Fprintln(out, res.Message) // ignore a write error here, because Tail.Close reports it
	}
	var refused *engine.ReloadError
	// A stale fence is not permanent, because the next attempt has a higher one.
	permanent := errors.As(err, &refused) && refused.Permanent && refused.Code != engine.CodeStaleFence
	took := time.Duration(res.DurationMS) * time.Millisecond
	return scheduler.Outcome{Rows: res.Rows, Took: took, Output: res.Message, Err: err, Permanent: permanent}
}

// call sends a task's HTTP request from this node, with its secrets filled in.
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
			return scheduler.Outcome{Err: fmt.Errorf("header %s: %w", call.Header[i].Name, err), Unsent: true}
		}
	}
	return outcomeOf(r.calls.Do(ctx, call, out))
}

// callOf converts a task's stored HTTP request to a Call.
func callOf(c *fsm.Call) Call {
	out := Call{Method: c.Method, URL: c.URL, Body: c.Body, Status: c.Status}
	for _, h := range c.Header {
		out.Header = append(out.Header, Header{Name: h.Key, Value: h.Value})
	}
	return out
}

var valueName = regexp.MustCompile(`\$\{value:[a-z0-9_]*\}`)

// fillValues replaces each ${value:NAME} in body with that value, escaped for use in a JSON string. Missing values become empty.
func fillValues(body string, values []fsm.Pair) string {
	return valueName.ReplaceAllStringFunc(body, func(ref string) string {
		for _, v := range values {
			if ref != "${value:"+v.Key+"}" {
				continue
			}
			text, err := json.Marshal(v.Value)
			if err != nil {
				return "" // marshaling a string cannot fail
			}
			return string(text[1 : len(text)-1]) // strip only the enclosing quotes
		}
		return ""
	})
}

// program runs the task's program, and passes the run's details and values in environment variables.
func (r *Runner) program(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	_, programs := r.current()
	i, ok := slices.BinarySearchFunc(programs, j.Program, func(p Program, name string) int { return strings.Compare(p.Name, name) })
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
		env[zoneVariable] = j.Zone
	}
	if scheduler.LacksZoneFile(j.Zone) {
		const note = "usher: this machine lacks the time zone %s, so the program may run in UTC; %s\n"
		_, _ = fmt.Fprintf(out, note, j.Zone, hint.MissingZone) // Tail.Close reports a write error.
	}
	for _, v := range j.Values {
		env["USHER_VALUE_"+strings.ToUpper(v.Key)] = v.Value
	}
	var killed []supervise.Process
	abandoned := func(all []supervise.Process) { killed = all }
	o := outcomeOf(Exec(ctx, programs[i], env, out, supervise.Options{Deadline: j.Lease, Tree: j.Processes, Abandoned: abandoned}))
	if len(killed) == 0 {
		return o
	}
	var names []string
	for _, p := range killed {
		names, o.LeftOpen = append(names, p.Name), append(o.LeftOpen, p.Files...)
	}
	slices.Sort(names)
	const note = "\nusher: the program exited before its background processes, which were killed: %.500s; end a script with wait\n"
	_, _ = fmt.Fprintf(out, note, strings.Join(slices.Compact(names), ", ")) // Tail.Close reports a write error.
	return o
}

// withTaskTimeout applies the task's attempt timeout to ctx, with a cause that names the timeout.
func withTaskTimeout(ctx context.Context, j scheduler.Job) (context.Context, context.CancelFunc) {
	cause := fmt.Errorf("it took longer than %s, the task's attempt-timeout", api.Duration(j.Timeout))
	if j.Action == fsm.ActionHTTP {
		cause = fmt.Errorf("%w; the server may still be working, so a task whose calls must not overlap needs --attempts 1", cause)
	}
	return context.WithTimeoutCause(ctx, j.Timeout, cause)
}

// outcomeOf returns the outcome of a call or a program that ended with err.
func outcomeOf(err error) scheduler.Outcome {
	e, ok := errors.AsType[*Error](err)
	return scheduler.Outcome{Err: err, Permanent: ok && e.Permanent, Unsent: ok && e.Unsent}
}

// Validate returns the first error in a task that the state itself does not check for.
func Validate(t fsm.Task) error {
	if err := scheduler.Validate(t); err != nil || t.Action != fsm.ActionHTTP {
		return err
	}
	err := callOf(&t.Call).Validate()
	if err == nil {
		err = validateReferences(&t.Call)
	}
	if err != nil {
		return fmt.Errorf("task %s: %w", t.Name, err)
	}
	return nil
}

// validateReferences rejects references to secrets and values that would be sent literally instead of being expanded.
func validateReferences(c *fsm.Call) error {
	const begins = "${secret:"
	if strings.Contains(c.URL, begins) || strings.Contains(c.Body, begins) {
		return errors.New("secrets can be used only in headers, not in the URL or the body")
	}
	inHeader := func(h fsm.Pair) bool { return valueName.MatchString(h.Value) }
	if valueName.MatchString(c.URL) || slices.ContainsFunc(c.Header, inHeader) {
		return taskspec.ErrValueOutsideBody
	}
	for _, h := range c.Header {
		rest, _ := fsm.ExpandSecrets(h.Value, func(string) (string, error) { return "", nil })
		if strings.Contains(rest, begins) {
			return fmt.Errorf("header %s: write ${secret:NAME}, where NAME consists of a-z, 0-9, '-' and '.'", h.Key)
		}
	}
	return nil
}

// Output returns the stored output of a run on this node, for the admin API.
func (r *Runner) Output(fence uint64, from int64) (api.OutputPage, error) {
	p, err := r.outputs.Read(fence, from)
	return api.OutputPage{Text: p.Text, From: p.From, Next: p.Next, Done: p.Done}, err
}

// Error describes why an HTTP call or a program failed.
type Error struct {
	Message   string // human-readable, one line
	Permanent bool   // a retry cannot succeed on any node
	Unsent    bool   // the call certainly never reached its server, or the program never started
	Err       error  // the cause; nil if a response status or exit code explains the failure
}

// Error implements error.
func (e *Error) Error() string { return e.Message }

// Unwrap returns the underlying error. If the context ended the action, that is the context's cause.
func (e *Error) Unwrap() error { return e.Err }

// failed wraps the error of a failed call. If ctx has ended, it uses the context's cause instead, because err is only a
// consequence.
func failed(ctx context.Context, doing string, err error) *Error {
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return &Error{Message: doing + ": " + err.Error(), Err: err}
}

// ignoreErrors wraps a writer and discards its errors.
type ignoreErrors struct{ w io.Writer }

func (s ignoreErrors) Write(p []byte) (int, error) {
	_, _ = s.w.Write(p)
	return len(p), nil
}
