package qlik

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/engine"
)

const progressEvery = time.Second

// reloadApp runs an app's load script in the engine. It saves the app only if the script succeeded and ctx is still live. A canceled
// reload may report success with half of the data, and the engine has no fencing of its own.
func reloadApp(ctx context.Context, c *senseClient, app string, out output) error {
	s, err := dialEngine(ctx, c)
	if err != nil {
		return err
	}
	defer s.close()
	out.print("Opening app " + app)
	handle, err := openApp(ctx, s, app)
	if err != nil {
		return err
	}
	if err := (&script{session: s, out: out}).run(ctx, handle); err != nil {
		return fmt.Errorf("%w; the app was not saved", err)
	}
	out.print("Saving the app")
	if err := s.call(ctx, 0, &struct{}{}, handle, "DoSave", ""); err != nil {
		return fmt.Errorf("the script succeeded, but the engine did not confirm that it saved the app: %w", err)
	}
	return nil
}

// openApp prepares the session for a reload and returns the app's handle.
func openApp(ctx context.Context, s *rpcSession, app string) (int, error) {
	const cancelOnScriptError, useErrorData, interactOnError = true, true, false
	err := s.call(ctx, maxSilence, &struct{}{}, globalHandle, "ConfigureReload", cancelOnScriptError, useErrorData, interactOnError)
	if err != nil {
		return 0, err
	}
	var opened struct{ QReturn struct{ QHandle int } }
	switch err := s.call(ctx, 0, &opened, globalHandle, "OpenDoc", app); {
	case codeOf(err) == engine.CodeUnknown:
		return 0, fail(engine.CodeUnknown, "this engine has no app %q; use the app's ID, and check Qlik's load-balancing rules", app)
	case err != nil:
		return 0, err
	case opened.QReturn.QHandle <= 0:
		return 0, unexpected("OpenDoc", "it has no handle")
	}
	return opened.QReturn.QHandle, nil
}

// script is one run of a load script.
type script struct {
	session       *rpcSession
	out           output
	lastError     string // the latest error in the progress data; a script may have ignored earlier ones
	lastTransient string
	transientAt   time.Time
}

// transientEvery limits how often the row count of the current table is printed.
const transientEvery = 10 * time.Second

func (r *script) run(ctx context.Context, handle int) error {
	id, err := r.session.send(ctx, handle, "DoReloadEx", map[string]any{"qMode": 0, "qPartial": false})
	if err != nil {
		return err
	}
	m, err := r.wait(ctx, id)
	if err != nil {
		// If this fails, closing the session still discards the data.
		_ = r.session.call(context.WithoutCancel(ctx), stopTimeout, &struct{}{}, globalHandle, "CancelReload")
		return err
	}
	var result struct{ QResult *scriptResult }
	if err := m.decode("DoReloadEx", &result); err != nil {
		return err
	}
	return cmp.Or(result.QResult.err(r.lastError), context.Cause(ctx))
}

// wait returns the response to the call with the given id, and prints the script's progress until then. It fetches the progress once more
// after the response, because the engine reports errors last.
func (r *script) wait(ctx context.Context, id int) (*rpcMessage, error) {
	for {
		m, err := r.session.await(ctx, id, progressEvery)
		if err != nil && !errors.Is(err, errSilent) {
			return nil, err
		}
		var p struct{ QProgressData progressData }
		err = r.session.call(ctx, maxSilence, &p, globalHandle, "GetProgress", id)
		r.print(p.QProgressData)
		switch {
		case m != nil:
			return m, nil
		// Give up only if the connection is lost. An engine that merely refuses to report progress is still working.
		case err != nil && codeOf(err) == engine.CodeUnreachable:
			return nil, err
		}
	}
}

// progressData holds what has happened since the previous poll.
type progressData struct {
	QPersistentProgress, QTransientProgress string
	QErrorData                              []struct{ QErrorString, QLine, QErrorDataCode string }
}

func (r *script) print(p progressData) {
	r.out.print(p.QPersistentProgress)
	if t := p.QTransientProgress; t != "" && t != r.lastTransient && time.Since(r.transientAt) >= transientEvery {
		r.lastTransient, r.transientAt = t, time.Now()
		r.out.print(t)
	}
	for _, e := range p.QErrorData {
		text := fmt.Sprintf("%.600s", e.QErrorString)
		if e.QLine != "" {
			text += fmt.Sprintf(", in the statement: %.600s", e.QLine)
		}
		r.out.print(text)
		// An empty code also means an error, because the engine omits default values.
		if e.QErrorDataCode == "" || e.QErrorDataCode == "EDC_ERROR" {
			r.lastError = text
		}
	}
}

type scriptResult struct {
	QSuccess, QEndedWithMemoryConstraint bool
	QScriptLogFile                       string
	QFailureData                         struct { // only in newer engines
		QErrors []struct {
			QDescription string
			QLineNumber  int
		}
	}
}

// err returns why the script failed, or nil. reason is the last error in the progress data.
func (r *scriptResult) err(reason string) error {
	switch {
	case r == nil:
		return unexpected("DoReloadEx", "it has no qResult")
	case r.QSuccess:
		return nil
	case r.QEndedWithMemoryConstraint:
		reason = "the engine ran out of memory"
	}
	f := &failure{code: engine.CodeFailed}
	if all := r.QFailureData.QErrors; len(all) > 0 {
		last := all[len(all)-1]
		f.line, reason = max(last.QLineNumber, 0), cmp.Or(reason, last.QDescription)
	}
	f.text = cmp.Or(reason, "the load script failed")
	if r.QScriptLogFile != "" {
		f.text += " (log: " + r.QScriptLogFile + ")"
	}
	return f
}
