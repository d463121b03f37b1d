package door

import "fmt"

// NotMovedError explains why a session was not moved. None of its connections were closed.
type NotMovedError struct {
	Text string
	Gone bool // there is no such session here
}

func (e *NotMovedError) Error() string { return e.Text }

func notMoved(format string, args ...any) error {
	return &NotMovedError{Text: fmt.Sprintf(format, args...)}
}
