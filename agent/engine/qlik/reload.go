package qlik

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/engine"
)

const (
	pollEvery   = 2 * time.Second
	maxSilence  = 5 * time.Minute // how long to wait without a usable status; enough for a Qlik service to restart
	stopTimeout = 4 * time.Second // for stopping the work in Qlik after a cancellation

	zeroID = "00000000-0000-0000-0000-000000000000"
)

var guid = regexp.MustCompile(`^[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}$`)

// isID reports whether s identifies an object. Both products return zeros for none.
func isID(s string) bool { return guid.MatchString(s) && s != zeroID }

// output receives the progress of a reload.
type output struct{ to io.Writer }

func (o output) print(text string) {
	for line := range strings.Lines(text) {
		if line = engine.SingleLine(line); line != "" && o.to != nil {
			_, _ = io.WriteString(o.to, line+"\n") // a failing writer does not stop a reload
		}
	}
}

// reloadFunc reloads a document and returns a message for the task's history.
type reloadFunc func(ctx context.Context, document string, out output) (string, error)

// runReload calls reload within the request's timeout, and converts its result.
func runReload(caller context.Context, r engine.ReloadRequest, reload reloadFunc) (engine.ReloadResult, *engine.ReloadError) {
	ctx, cancel := context.WithTimeoutCause(caller, r.Timeout(), fmt.Errorf("not finished within %v", r.Timeout()))
	defer cancel()
	began, out := time.Now(), output{r.Progress}
	if len(r.Values) > 0 {
		out.print("The values of this run are not passed to Qlik.")
	}
	message, err := reload(ctx, r.Document, out)
	if err == nil {
		return engine.ReloadResult{DurationMS: time.Since(began).Milliseconds(), Message: engine.SingleLine(message)}, nil
	}
	re := &engine.ReloadError{Code: codeOf(err), Message: engine.SingleLine(err.Error()), Err: err}
	switch f, ok := errors.AsType[*failure](err); {
	case caller.Err() != nil:
		re.Code, re.Err = engine.CodeAborted, caller.Err()
	case ctx.Err() != nil:
		re.Code = engine.CodeTimeout
	case ok: // CodeNotOffered is not among the permanent failures, because another node may have the credentials.
		re.Line, re.Permanent = f.line, f.code == engine.CodeUnknown || f.code == engine.CodeDenied || f.code == engine.CodeBadRequest
	}
	return engine.ReloadResult{}, re
}

// withGrace returns a context that ends stopTimeout after ctx does.
func withGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	grace, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(stopTimeout, cancel) })
	return grace, func() { stop(); cancel() }
}

// remoteTask is a task that Qlik's own scheduler runs.
type remoteTask interface {
	start(ctx context.Context) error
	// poll reports whether the task has ended. If it has, err is its outcome; otherwise err says why its status is unknown.
	poll(ctx context.Context) (ended bool, err error)
	stop(ctx context.Context) error
}

// follow starts a task and waits for its end. It stops the task if ctx ends first.
func follow(ctx context.Context, t remoteTask, out output) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	grace, cancel := withGrace(ctx)
	defer cancel()
	if err := t.start(grace); err != nil { // Use the grace period, because an interrupted call could start a task that is never stopped.
		return err
	}
	for known, warned := time.Now(), false; cadence.Sleep(ctx, pollEvery) == nil; {
		switch ended, err := t.poll(ctx); {
		case ended:
			return err
		case err == nil || ctx.Err() != nil:
			known, warned = time.Now(), false
		// Give up after a long silence, and at once if access is denied, because repeating a wrong password would lock the account.
		case codeOf(err) == engine.CodeDenied, time.Since(known) >= maxSilence:
			return fmt.Errorf("the task may still be running in Qlik: %w", err)
		case !warned:
			warned = true
			out.print("Waiting for the task's status: " + err.Error())
		}
	}
	if err := t.stop(grace); err != nil {
		err = fmt.Errorf("the task could not be stopped and may still be running in Qlik: %w", err)
		out.print(err.Error()) // Print the error too, because the history of a canceled run shows only why it was canceled.
		return err
	}
	return fmt.Errorf("%w; Qlik was asked to stop the task", context.Cause(ctx))
}
