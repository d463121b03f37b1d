package run

import (
	"context"
	"io"
)

// Error describes why an HTTP call or a program failed.
type Error struct {
	Message   string // human-readable, one line
	Permanent bool   // a retry cannot succeed on any node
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
