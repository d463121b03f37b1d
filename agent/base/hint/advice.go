package hint

import (
	"errors"
	"strings"
)

// Error is a failure together with advice, which a caller can also show separately.
type Error struct {
	Err  error
	Next string // what to do about it
	Page string // the page of the manual that Next cites, if any
}

func (e *Error) Error() string { return e.Err.Error() + "; " + e.Next }

func (e *Error) Unwrap() error { return e.Err }

// With adds advice to an error.
func With(err error, next string) error { return &Error{Err: err, Next: next} }

// WithPage is like With, and cites a page of the manual after the advice.
func WithPage(err error, next, page string) error {
	return &Error{Err: err, Next: next + " (" + page + ")", Page: page}
}

// Split returns an error's message without its advice, the advice, and its page. The last two are empty unless err wraps an *Error.
func Split(err error) (failure, next, page string) {
	advised, ok := errors.AsType[*Error](err)
	if !ok {
		return err.Error(), "", ""
	}

	// The errors that wrap it have put their context in front.
	return strings.Replace(err.Error(), advised.Error(), advised.Err.Error(), 1), advised.Next, advised.Page
}
